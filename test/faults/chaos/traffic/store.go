package traffic

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fencelock/fencelock/fencing"
	"github.com/fencelock/fencelock/fencing/filefence"
	"github.com/fencelock/fencelock/fencing/kv"
	"github.com/fencelock/fencelock/test/faults/chaos/history"
)

// store is the data behind one guard, for the holder of one token, which is in ctx.
type store interface {
	Get(ctx context.Context, key string) (value string, err error) // "" if there is none
	// List atomically reads all keys with prefix: a set's keys, or a bank's if prefix is
	// empty.
	List(ctx context.Context, prefix string) (map[string]string, error)
	Put(ctx context.Context, key, value string) error
	Delete(ctx context.Context, key string) error
	// Apply writes several keys atomically.
	Apply(ctx context.Context, values map[string]string) error
}

// target opens stores, which need not be closed.
type target interface {
	open(seq fencing.Sequencer) (store, error)
	close() error
}

const kvTarget = "kv"

// errGarbled means that the data read was not written by this package.
var errGarbled = errors.New("garbled data")

func openTarget(name string, cfg Config) (target, error) {
	switch name {
	case history.Control:
		return controlTarget{cfg.Folder}, nil
	case "sql":
		return openSQL(cfg.Postgres)
	case "redis":
		return openRedis(cfg.Redis)
	case "file":
		return openFences("file", cfg, func(lock string) (fencedFile, error) {
			return filefence.New(filefence.Config{Path: filepath.Join(cfg.Folder, "fenced-"+fileName(lock)), Guard: lock})
		})
	}
	return openS3(cfg)
}

// kvStore uses the fence of the key-value layer.
type kvStore struct{ records kv.KV }

func newKVStore(records kv.KV, err error) (store, error) { return kvStore{records}, err }

func (s kvStore) Get(ctx context.Context, key string) (string, error) {
	r, err := s.records.Get(ctx, key)
	return string(r.Value), err
}

func (s kvStore) List(ctx context.Context, prefix string) (map[string]string, error) {
	records, err := s.records.List(ctx, prefix)
	found := map[string]string{}
	for _, r := range records {
		found[r.Key] = string(r.Value)
	}
	return found, err
}

func (s kvStore) Put(ctx context.Context, key, value string) error {
	_, err := s.records.Put(ctx, key, []byte(value))
	return err
}

func (s kvStore) Delete(ctx context.Context, key string) error {
	_, err := s.records.Delete(ctx, key)
	return err
}

func (s kvStore) Apply(ctx context.Context, values map[string]string) error {
	return s.records.Update(ctx, func(ctx context.Context, tx kv.Tx) error { return (&txStore{tx: tx}).Apply(ctx, values) })
}

// controlTarget has no fence: it shows what a lock service alone protects.
type controlTarget struct{ folder string }

// open ignores the token, like an application that only knows locks.
func (t controlTarget) open(seq fencing.Sequencer) (store, error) {
	path := filepath.Join(t.folder, "control-"+fileName(seq.Lock))
	return &documentStore{Record: Record{
		Load: func(context.Context) ([]byte, error) { return os.ReadFile(path) },
		Save: func(_ context.Context, text []byte) error { return replaceFile(path, text) },
	}}, nil
}

func (controlTarget) close() error { return nil }

func fileName(lock string) string { return strings.ReplaceAll(lock, "/", "-") + ".json" }

// replaceFile replaces a file atomically. After an error, the old one is still there.
func replaceFile(path string, text []byte) error {
	next, err := os.CreateTemp(filepath.Dir(path), ".next-*")
	if err != nil {
		return err
	}

	_, err = next.Write(text)
	if err = errors.Join(err, next.Close()); err == nil {
		err = os.Rename(next.Name(), path)
	}
	if err != nil {
		err = errors.Join(err, os.Remove(next.Name()))
	}
	return err
}

// fenceTarget has one fenced file or object for each guard.
type fenceTarget map[string]fencedFile

type fencedFile interface {
	Read(ctx context.Context, seq fencing.Sequencer) ([]byte, error)
	Write(ctx context.Context, seq fencing.Sequencer, data []byte) error
}

func openFences(target string, cfg Config, open func(lock string) (fencedFile, error)) (fenceTarget, error) {
	fences := fenceTarget{}
	for _, workload := range WorkloadsOn(target, cfg.Workloads) {
		lock := lockName(target, workload)
		var err error
		if fences[lock], err = open(lock); err != nil {
			return nil, err
		}
	}
	return fences, nil
}

func (t fenceTarget) open(seq fencing.Sequencer) (store, error) {
	return &documentStore{reread: true, Record: Record{
		Load: func(ctx context.Context) ([]byte, error) { return t[seq.Lock].Read(ctx, seq) },
		Save: func(ctx context.Context, text []byte) error { return t[seq.Lock].Write(ctx, seq, text) },
	}}, nil
}

func (fenceTarget) close() error { return nil }

// documentStore keeps a guard's data in one JSON document, rewritten on every change.
type documentStore struct {
	Record
	// If reread is set, the document is read again each time. If a newer holder comes between a read
	// and the write that follows from it, the write is refused. Otherwise, it is read once
	// per hold, because no other client should change it while the lock is held.
	reread bool
	read   document // the document as last read; nil until the first read
}

func (s *documentStore) Get(ctx context.Context, key string) (string, error) {
	err := s.load(ctx)
	return s.read[key], err
}

func (s *documentStore) List(ctx context.Context, prefix string) (map[string]string, error) {
	err := s.load(ctx)
	found := maps.Clone(map[string]string(s.read))
	maps.DeleteFunc(found, func(key, _ string) bool { return !strings.HasPrefix(key, prefix) })
	return found, err
}

func (s *documentStore) Put(ctx context.Context, key, value string) error {
	return s.change(ctx, func() { s.read.put(key, value) })
}

func (s *documentStore) Delete(ctx context.Context, key string) error {
	return s.change(ctx, func() { delete(s.read, key) })
}

func (s *documentStore) Apply(ctx context.Context, values map[string]string) error {
	return s.change(ctx, func() { maps.Copy(s.read, values) })
}

func (s *documentStore) load(ctx context.Context) error {
	if s.read != nil && !s.reread {
		return nil
	}

	s.read = nil
	text, err := s.Load(ctx)
	if errors.Is(err, fs.ErrNotExist) || (err == nil && text == nil) {
		s.read = document{}
		return nil
	}
	if err != nil {
		return err
	}

	if err := json.Unmarshal(text, &s.read); err != nil {
		return fmt.Errorf("%w: %w", errGarbled, err)
	}
	return nil
}

func (s *documentStore) change(ctx context.Context, edit func()) error {
	if err := s.load(ctx); err != nil {
		return err
	}

	edit()
	text, err := json.Marshal(s.read)
	if err == nil {
		err = s.Save(ctx, text)
	}
	if err != nil {
		s.read = nil
	}
	return err
}

type document map[string]string

// keptLists is how many lists a document keeps. Each change writes the whole document, so
// if it kept all lists, long runs would write more and more.
const keptLists = 4

// inDocument reports whether all data behind a lock is in one document.
func inDocument(lock string) bool {
	return slices.Contains([]string{history.Control, "file", "s3"}, history.Target(lock))
}

// put writes a register. When a chapter begins, it removes the list that has become too
// old. beginChapter has read that list one last time.
func (d document) put(key, value string) {
	d[key] = value
	if r, err := parseRegister(value); key == chapterKey && err == nil {
		delete(d, listKey(r.number-keptLists))
	}
}
