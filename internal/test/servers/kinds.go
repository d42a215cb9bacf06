package servers

import (
	"database/sql"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	_ "github.com/go-sql-driver/mysql" // the driver "mysql"
	_ "github.com/jackc/pgx/v5/stdlib" // the driver "pgx"
)

// kind describes one kind of server.
type kind struct {
	name     string
	program  string // a name to look up, or a path, which may contain wildcards
	install  string // the command that installs it
	ready    string // what the server prints once it accepts connections
	shutdown syscall.Signal
	orphaned syscall.Signal // sent by the kernel when the test process dies
	keepUser bool           // do not switch to the user nobody when run as root

	dsn      string // a format that takes an address and a database
	database string // a format for a database's name, which takes a number
	driver   string // the SQL driver used to create and drop databases; empty if none is needed
	admin    string // the database to connect to for those statements
	force    string // added to DROP DATABASE, so that open connections do not prevent it

	prepare   func(s *Server) error                   // fills an empty directory
	configure func(s *Server) error                   // writes settings before each start; nil: they are all in args
	args      func(s *Server) []string                // durable as in production if s.durable is set, otherwise fast
	started   func(s *Server) error                   // runs after each start; may be nil
	socket    func(s *Server, database string) string // nil if Unix sockets are not supported
}

// byPostgres chooses between a value for Debian's PostgreSQL and a value for the newest release.
// "make test-release" asks for the newest with TEST_SERVER=newest-postgresql.
func byPostgres(debian, newest string) string {
	if os.Getenv("TEST_SERVER") == "newest-postgresql" {
		return newest
	}
	return debian
}

var postgres = kind{
	name:     "PostgreSQL",
	program:  byPostgres("/usr/lib/postgresql/*/bin/postgres", "/opt/fencelock-test/postgresql-*/bin/postgres"),
	install:  byPostgres("apt-get install postgresql", "test/setup.sh --release"),
	ready:    "database system is ready to accept connections",
	shutdown: syscall.SIGINT,
	orphaned: syscall.SIGQUIT, // also ends its child processes
	dsn:      "postgres://postgres@%s/%s?sslmode=disable",
	database: "test%d",
	driver:   "pgx",
	admin:    "postgres",
	force:    " WITH (FORCE)",
	prepare: func(s *Server) error {
		return s.run("", filepath.Join(filepath.Dir(s.program), "initdb"), "-D", s.path("data"), "-U", "postgres",
			"--auth=trust", "--encoding=UTF8", "--locale=C.UTF-8", "--no-sync")
	},
	args: func(s *Server) []string {
		args := []string{"-D", s.path("data"), "-p", strconv.Itoa(s.port), "-c", "listen_addresses=127.0.0.1",
			"-c", "unix_socket_directories=" + s.at.Sockets, "-c", "max_connections=200",
			"-c", "dynamic_shared_memory_type=mmap"} // in the data directory; a killed server would leave files in /dev/shm
		if !s.durable {
			args = append(args, "-F", "-c", "full_page_writes=off")
		}
		return args
	},
	started: releasePostgresSegment,
	socket: func(s *Server, database string) string {
		return fmt.Sprintf("postgres://postgres@/%s?host=%s&port=%d&sslmode=disable", database, url.QueryEscape(s.at.Sockets), s.port)
	},
}

// releasePostgresSegment has the kernel free the server's System V segment when its last process exits. PostgreSQL
// creates one whatever its settings are, and would leave it behind if it were killed.
func releasePostgresSegment(s *Server) error {
	text, err := os.ReadFile(s.path("data/postmaster.pid"))
	if err != nil {
		return err
	}

	const segmentLine = 6 // LOCK_FILE_LINE_SHMEM_KEY, counted from 0
	var key, id int
	if _, err := fmt.Sscan(strings.Split(string(text), "\n")[segmentLine], &key, &id); err != nil {
		return fmt.Errorf("postmaster.pid: %w", err)
	}
	return releaseSegment(id)
}

// Psql returns the path of the psql that belongs to the server.
func Psql(t testing.TB) string {
	t.Helper()
	return filepath.Join(filepath.Dir(mustFind(t, postgres)), "psql")
}

var mariadb = kind{
	name:     "MariaDB",
	program:  "/usr/sbin/mariadbd",
	install:  "apt-get install mariadb-server-core",
	ready:    "ready for connections",
	shutdown: syscall.SIGTERM,
	orphaned: syscall.SIGKILL,
	dsn:      "root@tcp(%s)/%s",
	database: "test%d",
	driver:   "mysql",
	prepare:  prepareMariaDB,
	args: func(s *Server) []string {
		args := []string{"--no-defaults", "--datadir=" + s.path("data"), "--socket=" + s.path("socket"), "--pid-file=" + s.path("pid"),
			"--bind-address=127.0.0.1", fmt.Sprintf("--port=%d", s.port), "--skip-name-resolve", "--max-connections=200",
			"--innodb-buffer-pool-size=64M", "--innodb-log-file-size=16M",
			"--tmpdir=" + s.at.Folder} // a server that starts deletes all temporary tables in that directory, whoever owns them
		if !s.durable {
			args = append(args, "--innodb-flush-log-at-trx-commit=0", "--innodb-doublewrite=0")
		}
		return args
	},
}

// prepareMariaDB does the same as mariadb-install-db, which requires more packages.
func prepareMariaDB(s *Server) error {
	script := "CREATE DATABASE mysql;\nUSE mysql;\nSET @auth_root_socket = NULL;\n"
	for _, name := range []string{"mysql_system_tables.sql", "mysql_performance_tables.sql", "mysql_system_tables_data.sql"} {
		text, err := os.ReadFile(filepath.Join("/usr/share/mysql", name))
		if err != nil {
			return err
		}
		script += string(text)
	}

	if err := s.run("", "mkdir", s.path("data")); err != nil {
		return err
	}
	return s.run(script, s.program, append(s.kind.args(s), "--bootstrap", "--innodb-flush-log-at-trx-commit=0")...)
}

// mysql is Oracle's server. It keeps its defaults, such as the binary log, wherever a client could tell the difference.
var mysql = kind{
	name:     "MySQL",
	program:  "/opt/fencelock-test/mysql-*/bin/mysqld",
	install:  "test/setup.sh --all",
	ready:    "ready for connections",
	shutdown: syscall.SIGTERM,
	orphaned: syscall.SIGKILL,
	dsn:      mariadb.dsn,
	database: "test%d",
	driver:   "mysql",
	prepare: func(s *Server) error {
		return s.run("", s.program, slices.Concat(s.kind.args(s), mysqlWithoutFlushes, []string{"--initialize-insecure"})...)
	},
	args: func(s *Server) []string {
		args := []string{"--no-defaults", "--datadir=" + s.path("data"), "--socket=" + s.path("socket"), "--pid-file=" + s.path("pid"),
			"--bind-address=127.0.0.1", fmt.Sprintf("--port=%d", s.port), "--mysqlx=off", "--max-connections=200",
			"--innodb-buffer-pool-size=64M", "--innodb-redo-log-capacity=16M", "--tmpdir=" + s.at.Folder,
			"--character-set-server=utf8mb4", "--collation-server=utf8mb4_0900_ai_ci"} // conda-forge's build has other defaults
		if !s.durable {
			args = append(args, mysqlWithoutFlushes...)
		}
		return args
	},
}

var mysqlWithoutFlushes = []string{"--innodb-flush-method=nosync", "--innodb-doublewrite=0", "--sync-binlog=0"}

// MySQLShell returns the path of the mysql that belongs to the server.
func MySQLShell(t testing.TB) string {
	t.Helper()
	return filepath.Join(filepath.Dir(mustFind(t, mysql)), "mysql")
}

var redis = kind{
	name:     "Redis",
	program:  "redis-server",
	install:  "apt-get install redis-server",
	ready:    "Ready to accept connections",
	shutdown: syscall.SIGTERM,
	orphaned: syscall.SIGKILL,
	dsn:      "redis://%s/%s",
	database: "%d",
	prepare:  func(*Server) error { return nil },
	args: func(s *Server) []string {
		args := []string{"--port", strconv.Itoa(s.port), "--bind", "127.0.0.1", "--dir", s.at.Folder, "--save", "",
			"--databases", "1024"} // the maximum number of tests in one process that can share a Redis
		if s.durable {
			args = append(args, "--appendonly", "yes", "--appendfsync", "always")
		}
		if s.at.Sockets != "" {
			args = append(args, "--unixsocket", s.Socket(""))
		}
		return args
	},
	socket: func(s *Server, _ string) string { return filepath.Join(s.at.Sockets, "redis") },
}

// pgbouncer is a pool in transaction mode for all databases of the PostgreSQL at a port.
func pgbouncer(postgresPort int) kind {
	return kind{
		name:     "PgBouncer",
		program:  "/usr/sbin/pgbouncer",
		install:  "apt-get install pgbouncer",
		ready:    "process up",
		shutdown: syscall.SIGTERM,
		orphaned: syscall.SIGKILL,
		dsn:      postgres.dsn,
		prepare:  func(*Server) error { return nil },
		configure: func(s *Server) error {
			return os.WriteFile(s.path("pgbouncer.ini"), fmt.Appendf(nil, pgbouncerSettings, postgresPort, s.port), 0o644)
		},
		args: func(s *Server) []string { return []string{s.path("pgbouncer.ini")} },
	}
}

// With server_round_robin, consecutive transactions of a client use different connections if the pool has several.
const pgbouncerSettings = `[databases]
* = host=127.0.0.1 port=%d user=postgres
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = %d
unix_socket_dir =
auth_type = any
pool_mode = transaction
server_round_robin = 1
server_idle_timeout = 10
ignore_startup_parameters = extra_float_digits
`

// member describes "fencelock server", run from the given binary. The server's address is the address of its HTTP API.
func member(binary string) kind {
	return kind{
		name:     "a member",
		program:  binary,
		ready:    "ready name=",
		shutdown: syscall.SIGTERM,
		orphaned: syscall.SIGKILL,
		keepUser: true,
		prepare:  func(*Server) error { return nil },
		args: func(s *Server) []string {
			args := []string{"server", "--data-dir", s.path("data"), "--listen-http", s.Addr()}
			if !slices.Contains(s.at.Args, "--listen-metrics") {
				args = append(args, "--listen-metrics", "off")
			}
			return args
		},
	}
}

// find returns the path of the server's program.
func (k kind) find() (string, error) {
	if !supported {
		return "", fmt.Errorf("%s: servers are started on Linux only", k.name)
	}

	found, _ := filepath.Glob(k.program)
	if path, err := exec.LookPath(k.program); err == nil {
		found = []string{path}
	}
	if len(found) == 0 {
		return "", fmt.Errorf("%s is %w: %s", k.name, ErrNotInstalled, k.install)
	}
	return found[len(found)-1], nil // the newest of several versions
}

func (s *Server) path(name string) string { return filepath.Join(s.at.Folder, name) }

// run runs a program in the server's directory, as the server's user, and waits for it.
func (s *Server) run(stdin, program string, args ...string) error {
	// The kernel signals the program when the thread that started it exits, so no other goroutine may get that thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	cmd := s.command(program, args...)
	cmd.Stdin = strings.NewReader(stdin)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", program, err, out)
	}
	return nil
}

// execute runs one statement on the admin's database.
func (s *Server) execute(statement string) error {
	if s.kind.driver == "" {
		return nil
	}
	return execute(s.kind.driver, s.DSN(s.kind.admin), statement)
}

func execute(driver, dsn, statement string) error {
	db, err := sql.Open(driver, dsn)
	if err != nil {
		return err
	}
	defer db.Close()
	if _, err := db.Exec(statement); err != nil {
		return fmt.Errorf("%s: %w", statement, err)
	}
	return nil
}
