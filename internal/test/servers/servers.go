// Package servers provides tests with real PostgreSQL, MariaDB and Redis servers, from
// Debian's packages, and with MySQL from conda-forge.
//
//	Postgres, MariaDB, …        return the URL or DSN of a fresh database. All tests of
//	                            a process share one server of each kind, which starts
//	                            with the first test that needs it.
//	StartPostgres, …            start a separate server for one test, as durable as in
//	                            production, which the test may kill and start again.
//	RunPostgres, …              do the same for a program that is not a test. It must
//	                            call [Server.Remove].
//	RunPgBouncer, RunMember     do so for PgBouncer, and for a member of a cluster.
//
// If a server is not installed, its tests are skipped with the command that installs
// it.
//
// A package that shares servers must call [Main] from TestMain to stop them and remove
// their directories. If the process dies first, the kernel kills the servers
// (PR_SET_PDEATHSIG), and the next test run removes the directories, which are named
// after the dead process. No server leaves shared memory behind, however it ends.
//
// Servers listen on a loopback port. Under root the databases run as "nobody", because
// PostgreSQL and MariaDB refuse to run as root. Outside Linux, tests that need a server
// are skipped.
package servers

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"go.uber.org/goleak"

	"github.com/fencelock/fencelock/internal/test/port"
	"github.com/fencelock/fencelock/internal/test/require"
	"github.com/fencelock/fencelock/internal/test/skip"
)

// ErrNotInstalled means that the program of a server is missing.
var ErrNotInstalled = errors.New("not installed")

// Postgres returns the URL of a fresh database, for pgx and psql.
func Postgres(t testing.TB) string {
	t.Helper()
	return sharedDatabase(t, postgres)
}

// MariaDB returns the DSN of a fresh database, for go-sql-driver/mysql.
func MariaDB(t testing.TB) string {
	t.Helper()
	return sharedDatabase(t, mariadb)
}

// MySQL returns the DSN of a fresh database, for go-sql-driver/mysql.
func MySQL(t testing.TB) string {
	t.Helper()
	return sharedDatabase(t, mysql)
}

// WantMySQL reports whether the SQL fence's tests should use MySQL instead of MariaDB. "make test-race"
// asks for that with TEST_SERVER=mysql, because "make test" has already run them against MariaDB.
func WantMySQL() bool { return os.Getenv("TEST_SERVER") == "mysql" }

// Redis returns the URL of an empty database, for go-redis and rueidis.
func Redis(t testing.TB) string {
	t.Helper()
	return sharedDatabase(t, redis)
}

// StartPostgres starts a separate PostgreSQL for the test, with additional arguments.
func StartPostgres(t testing.TB, args ...string) *Server {
	t.Helper()
	return startForTest(t, postgres, args)
}

// StartMariaDB starts a separate MariaDB for the test, with additional arguments.
func StartMariaDB(t testing.TB, args ...string) *Server {
	t.Helper()
	return startForTest(t, mariadb, args)
}

// StartMySQL starts a separate MySQL for the test, with additional arguments.
func StartMySQL(t testing.TB, args ...string) *Server {
	t.Helper()
	return startForTest(t, mysql, args)
}

// StartRedis starts a separate Redis for the test, with additional arguments. It replies
// only after its log is on disk.
func StartRedis(t testing.TB, args ...string) *Server {
	t.Helper()
	return startForTest(t, redis, args)
}

// StartPgBouncer starts a PgBouncer for the test, as [RunPgBouncer] does.
func StartPgBouncer(t testing.TB, postgres *Server) *Server {
	t.Helper()
	return startForTest(t, pgbouncer(postgres.port), nil)
}

// Place is where a program's server stores its data. The zero Place is a new directory.
type Place struct {
	// Folder holds the server's data. It must exist and be empty, and will belong to the server's user.
	Folder string

	// Sockets, if set, is the directory of a Unix socket on which the server also listens. It must be short, because
	// Linux allows only 107 bytes in a socket's path.
	Sockets string

	// Args has additional arguments for every start.
	Args []string
}

// RunPostgres starts a PostgreSQL in a new directory.
func RunPostgres() (*Server, error) { return run(postgres, Place{}) }

// RunPostgresAt starts a PostgreSQL with a database of the given name.
func RunPostgresAt(at Place, database string) (*Server, error) { return run(postgres, at, database) }

// RunMariaDB starts a MariaDB with an empty database of the given name.
func RunMariaDB(database string) (*Server, error) { return run(mariadb, Place{}, database) }

// RunMySQL starts a MySQL with an empty database of the given name.
func RunMySQL(database string) (*Server, error) { return run(mysql, Place{}, database) }

// RunRedisAt starts a Redis that stores its data at the given place, and replies only after its log is on disk.
func RunRedisAt(at Place) (*Server, error) { return run(redis, at) }

// RunPgBouncer starts a PgBouncer in transaction mode, in front of all databases of a PostgreSQL.
func RunPgBouncer(postgres *Server) (*Server, error) { return run(pgbouncer(postgres.port), Place{}) }

// RunMember starts "fencelock server" with additional arguments, and waits until its cluster is ready.
// [Server.Addr] is the address of its HTTP API.
func RunMember(binary string, args ...string) (*Server, error) {
	return run(member(binary), Place{Args: args})
}

// RunMemberAt is like RunMember in a given place. The member's data directory is "data" in the place's folder.
func RunMemberAt(at Place, binary string) (*Server, error) { return run(member(binary), at) }

// shared holds the servers of this process. It must be a package variable, because the
// servers outlive each test and exist only if a test needs them.
var shared struct {
	sync.Mutex
	servers   map[string]func() (*Server, error)
	databases int
}

// Main runs a package's tests, stops the shared servers, and fails if goroutines leak:
//
//	func TestMain(m *testing.M) { servers.Main(m) }
func Main(m *testing.M) {
	code := m.Run()

	for _, launched := range shared.servers {
		if s, err := launched(); err == nil {
			s.Remove()
		}
	}

	if err := goleak.Find(); err != nil && code == 0 {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

// sharedDatabase returns the DSN of a fresh database on the shared server.
func sharedDatabase(t testing.TB, k kind) string {
	t.Helper()
	mustFind(t, k)

	shared.Lock()
	defer shared.Unlock()
	if shared.servers == nil {
		shared.servers = map[string]func() (*Server, error){}
	}
	if shared.servers[k.name] == nil { // if the start fails, all tests that need it fail
		shared.servers[k.name] = sync.OnceValues(func() (*Server, error) { return launch(k, false, Place{}) })
	}
	s, err := shared.servers[k.name]()
	require.NoError(t, err)

	shared.databases++
	database := fmt.Sprintf(k.database, shared.databases)
	require.NoError(t, s.CreateDatabase(database))
	t.Cleanup(func() {
		if err := s.execute("DROP DATABASE " + database + k.force); err != nil {
			t.Error(err)
		}
	})
	return s.DSN(database)
}

func startForTest(t testing.TB, k kind, args []string) *Server {
	t.Helper()
	mustFind(t, k)
	s, err := launch(k, true, Place{Args: args})
	require.NoError(t, err)
	t.Cleanup(s.Remove)
	return s
}

// mustFind skips the test outside Linux, or if the server is not installed.
func mustFind(t testing.TB, k kind) string {
	t.Helper()
	skip.UnlessLinux(t, "the tests start database servers only there")
	program, err := k.find()
	if err != nil {
		skip.Test(t, "%v", err)
	}
	return program
}

func run(k kind, at Place, databases ...string) (*Server, error) {
	s, err := launch(k, true, at)
	if err != nil {
		return nil, err
	}

	for _, database := range databases {
		if err := s.CreateDatabase(database); err != nil {
			s.Remove()
			return nil, err
		}
	}
	return s, nil
}

// Server is a running server with its own directory and port.
type Server struct {
	kind    kind
	program string
	durable bool
	at      Place
	port    int
	process *process
}

func launch(k kind, durable bool, at Place) (s *Server, err error) {
	s = &Server{kind: k, durable: durable, at: at}
	if s.program, err = k.find(); err != nil {
		return nil, err
	}

	if at.Folder == "" {
		removeOrphans()
		if s.at.Folder, err = os.MkdirTemp("", fmt.Sprintf("%s%d-", folderPrefix, os.Getpid())); err != nil {
			return nil, err
		}
	}
	for _, folder := range []string{s.at.Folder, s.at.Sockets} {
		if folder != "" {
			err = errors.Join(err, handOver(folder))
		}
	}
	if err == nil {
		err = k.prepare(s)
	}

	for taken := true; err == nil && taken; {
		if s.port, err = port.Free(); err == nil {
			err = s.Launch()
		}
		// Another program may have taken the port in the meantime.
		taken = err != nil && strings.Contains(err.Error(), "already in use")
		if taken {
			err = nil
		}
	}

	if err != nil {
		s.Remove()
		return nil, fmt.Errorf("start %s: %w", k.name, err)
	}
	return s, nil
}

const folderPrefix = "fencelock-server-"

// removeOrphans removes the directories of dead processes.
func removeOrphans() {
	folders, _ := filepath.Glob(filepath.Join(os.TempDir(), folderPrefix+"*"))
	for _, folder := range folders {
		owner, _, _ := strings.Cut(strings.TrimPrefix(filepath.Base(folder), folderPrefix), "-")
		if pid, err := strconv.Atoi(owner); err == nil && !alive(pid) {
			_ = os.RemoveAll(folder)
		}
	}
}

// CreateDatabase creates an empty database. It does nothing for Redis, whose databases are numbered and already exist.
func (s *Server) CreateDatabase(name string) error { return s.execute("CREATE DATABASE " + name) }

// DSN returns a database's address for clients. It does not change across restarts.
func (s *Server) DSN(database string) string { return fmt.Sprintf(s.kind.dsn, s.Addr(), database) }

// Addr returns the server's address, as host:port.
func (s *Server) Addr() string { return fmt.Sprintf("127.0.0.1:%d", s.port) }

// Socket returns a database's Unix socket address: a URL for pgx, a path for Redis.
func (s *Server) Socket(database string) string { return s.kind.socket(s, database) }

// Kill kills the server and its child processes with SIGKILL, so nothing is flushed.
func (s *Server) Kill(t testing.TB) {
	t.Helper()
	require.NoError(t, s.Crash())
}

// Stop shuts the server down cleanly.
func (s *Server) Stop(t testing.TB) {
	t.Helper()
	require.NoError(t, s.Shutdown())
}

// Start starts a server that was killed or stopped, with its old data.
func (s *Server) Start(t testing.TB) {
	t.Helper()
	require.NoError(t, s.Launch())
}

// Crash is like Kill, for a program that is not a test. The server may have already exited.
func (s *Server) Crash() error { return s.process.kill() }

// Shutdown is like Stop, for a program that is not a test.
func (s *Server) Shutdown() error {
	err := s.process.signal(s.kind.shutdown)
	if err == nil {
		<-s.process.exited
	}
	return err
}

// Launch is like Start, for a program that is not a test. The additional arguments apply to this start only.
func (s *Server) Launch(extra ...string) error {
	if s.kind.configure != nil {
		if err := s.kind.configure(s); err != nil {
			return err
		}
	}

	for {
		p, err := startProcess(s.command(s.program, slices.Concat(s.kind.args(s), s.at.Args, extra)...), s.kind.ready)
		if err == nil {
			s.process = p
			break
		}
		// A killed PostgreSQL's shared memory is freed only after its last child exits.
		if !strings.Contains(err.Error(), "pre-existing shared memory block") {
			return err
		}
	}

	if s.kind.started == nil {
		return nil
	}
	return s.kind.started(s)
}

// Pid returns the ID of the server's process.
func (s *Server) Pid() int { return s.process.cmd.Process.Pid }

// Pause stops the server and its child processes, with SIGSTOP.
func (s *Server) Pause() error { return s.process.pause() }

// Resume continues a paused server.
func (s *Server) Resume() error { return s.process.resume() }

// Remove ends the server and deletes its data.
func (s *Server) Remove() {
	if s.process != nil {
		_ = s.process.kill()
	}
	_ = os.RemoveAll(s.at.Folder)
}
