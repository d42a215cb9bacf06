package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/redis/go-redis/v9"
	_ "modernc.org/sqlite"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/filefence"
	"github.com/fencelock/fencelock/fencing/redisfence"
	"github.com/fencelock/fencelock/fencing/s3fence"
	"github.com/fencelock/fencelock/fencing/s3fence/s3test"
	"github.com/fencelock/fencelock/fencing/sqlfence"
)

// open opens the data behind a fence. For SQL, kind is the name of the driver.
func open(kind, place, name string) (fenced, error) {
	switch kind {
	case "file":
		return filefence.New(filefence.Config{Path: filepath.Join(place, name), Guard: prefix + name})
	case "redis":
		return openKey(place)
	case "s3", "s3-large":
		store, err := loadBucket(place)
		if err != nil {
			return nil, err
		}
		cfg := s3fence.Config{Store: store, Key: name, Guard: prefix + name}
		if kind == "s3-large" {
			return s3fence.NewLarge(cfg)
		}
		return s3fence.New(cfg)
	}
	return openRow(kind, place, name)
}

// row is a row of the protected table accounts (id, data).
type row struct {
	fence *sqlfence.Fence
	db    *sql.DB
	id    string

	placeholders *strings.Replacer
}

func openRow(driver, dsn, id string) (*row, error) {
	db, err := sql.Open(driver, dsn)
	if err != nil {
		return nil, err
	}
	dialects := map[string]sqlfence.Dialect{"pgx": sqlfence.PostgreSQL, "mysql": sqlfence.MySQL, "sqlite": sqlfence.SQLite}
	r := &row{db: db, id: id, placeholders: strings.NewReplacer()}
	if driver != "pgx" {
		r.placeholders = strings.NewReplacer("$1", "?", "$2", "?")
	}
	r.fence, err = sqlfence.New(sqlfence.Config{Dialect: dialects[driver]})
	return r, err
}

// install does what a program does when it starts.
func (r *row) install(ctx context.Context) error {
	if err := r.fence.Install(ctx, r.db); err != nil {
		return err
	}
	return r.fence.Protect(ctx, r.db, sqlfence.Protection{Table: "accounts", Guard: prefix, Column: "id"})
}

func (r *row) Read(ctx context.Context, seq fencing.Sequencer) (data []byte, err error) {
	found := false
	err = r.fence.Do(ctx, r.db, seq.Lock, func(tx *sql.Tx) error {
		err := tx.QueryRowContext(ctx, r.placeholders.Replace("SELECT data FROM accounts WHERE id = $1"), r.id).Scan(&data)
		found = err == nil
		if errors.Is(err, sql.ErrNoRows) {
			return nil // commit, so that the fence is raised
		}
		return err
	})
	if err == nil && !found {
		return nil, fs.ErrNotExist
	}
	return data, err
}

func (r *row) Write(ctx context.Context, seq fencing.Sequencer, data []byte) error {
	return r.fence.Do(ctx, r.db, seq.Lock, func(tx *sql.Tx) error {
		if err := r.delete(ctx, tx); err != nil {
			return err
		}
		_, err := tx.ExecContext(ctx, r.placeholders.Replace("INSERT INTO accounts VALUES ($1, $2)"), r.id, data)
		return err
	})
}

func (r *row) Delete(ctx context.Context, seq fencing.Sequencer) error {
	return r.fence.Do(ctx, r.db, seq.Lock, func(tx *sql.Tx) error { return r.delete(ctx, tx) })
}

func (r *row) delete(ctx context.Context, tx *sql.Tx) error {
	_, err := tx.ExecContext(ctx, r.placeholders.Replace("DELETE FROM accounts WHERE id = $1"), r.id)
	return err
}

// key is the key "data" of a lock in Redis.
type key struct{ fence *redisfence.Fence }

func openKey(url string) (key, error) {
	options, err := redis.ParseURL(url)
	if err != nil {
		return key{}, err
	}
	rdb := redis.NewClient(options)
	eval := func(ctx context.Context, script string, keys, args []string) (any, error) {
		return redis.NewScript(script).Run(ctx, rdb, keys, args).Result()
	}
	fence, err := redisfence.New(redisfence.Config{Eval: eval})
	return key{fence}, err
}

func (k key) Read(ctx context.Context, seq fencing.Sequencer) ([]byte, error) {
	handle, err := k.fence.Open(ctx, seq.Lock)
	if err != nil {
		return nil, err
	}
	data, found, err := handle.Get(ctx, "data")
	if err == nil && !found {
		return nil, fs.ErrNotExist
	}
	return data, err
}

func (k key) Write(ctx context.Context, seq fencing.Sequencer, data []byte) error {
	handle, err := k.fence.Open(ctx, seq.Lock)
	if err != nil {
		return err
	}
	return handle.Set(ctx, "data", data, 0)
}

func (k key) Delete(ctx context.Context, seq fencing.Sequencer) error {
	handle, err := k.fence.Open(ctx, seq.Lock)
	if err != nil {
		return err
	}
	_, err = handle.Delete(ctx, "data")
	return err
}

// bucket is an s3test.Bucket that a file keeps from one process to the next. The fence is in the objects' bytes, so a real
// server would keep nothing more.
type bucket struct {
	s3test.Bucket
	path string
}

func loadBucket(path string) (*bucket, error) {
	b := &bucket{path: path}
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return b, nil
	}

	var objects map[string][]byte
	err = errors.Join(err, json.Unmarshal(text, &objects))
	for key, data := range objects {
		err = errors.Join(err, b.Bucket.Put(context.Background(), key, data, ""))
	}
	return b, err
}

func (b *bucket) Put(ctx context.Context, key string, data []byte, etag string) error {
	return errors.Join(b.Bucket.Put(ctx, key, data, etag), b.save(ctx))
}

func (b *bucket) Delete(ctx context.Context, key string) error {
	return errors.Join(b.Bucket.Delete(ctx, key), b.save(ctx))
}

func (b *bucket) save(ctx context.Context) error {
	keys, err := b.List(ctx, "")
	if err != nil {
		return err
	}
	objects := map[string][]byte{}
	for _, key := range keys {
		if objects[key], _, err = b.Get(ctx, key); err != nil {
			return err
		}
	}

	text, err := json.Marshal(objects)
	if err != nil {
		return err
	}
	return os.WriteFile(b.path, text, 0o600)
}
