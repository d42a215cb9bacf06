// Package workers builds the clients for Python, JavaScript and Java, and provides a worker for each of them and for Go.
// A worker is a process with one client. test/integration/clients and test/faults/chaos drive it through its standard input.
//
// A worker's arguments are its endpoints, comma-separated, and its TTL in seconds. It takes its certificates from the
// variables FENCELOCK_CLIENT_CACERT, _CERT and _KEY, or FENCELOCK_TLS_DIR, and its JWT from FENCELOCK_CLIENT_JWT_FILE.
// Its user and password, if any, are in FENCELOCK_CLIENT_USER and _PASSWORD.
// It reads one command per line, and answers each with one line:
//
//	lock NAME SECONDS    waits that long for the lock, and enters a block under it; answers with the sequencer
//	unlock               leaves the block, and answers with the block's result
//	get KEY              reads a record through the last lock, even if its block has ended
//	put KEY VALUE        writes one
//	check                asks the last lock whether it is held
//	await-end            waits until the last lock signals its end
//	connect URL          connects to PostgreSQL
//	begin                begins a transaction there, and passes the fence of the last lock
//	execute STATEMENT    runs a statement in it
//	rollback             rolls it back
//	transact STATEMENT   runs a statement in a fenced transaction of its own, whose commit the client sees
//
// An answer is an [Outcome], and then a value or the text of an error.
package workers

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// Outcome is the first word of an answer.
type Outcome string

// The outcomes.
const (
	OK          Outcome = "ok"
	Locked      Outcome = "locked"
	Lost        Outcome = "lost" // the lock was lost or released, or its token is stale
	Gone        Outcome = "gone" // the fence has lost the holder's work
	Uncertain   Outcome = "uncertain"
	Unavailable Outcome = "unavailable"
	Failed      Outcome = "failed" // any other error
)

// Tree is the absolute path of the source tree.
type Tree string

func (t Tree) path(name string) string { return filepath.Join(string(t), name) }

// Python returns the interpreter that has the packages that the tests pin.
func (t Tree) Python() string { return t.path("client/python/tests/.venv/bin/python") }

// PythonWorker returns the command of Python's worker. It works after InstallPython.
func (t Tree) PythonWorker() []string {
	return []string{t.Python(), t.path("test/integration/clients/worker.py")}
}

// InstallPython installs the Python client from a wheel into dir. From then on, every child process imports the installed copy.
func (t Tree) InstallPython(dir string) error {
	// The build runs in a copy, because setuptools would pack the leftovers of an earlier build.
	const script = `
tests/install.sh
mkdir -p "$2/source"
cp -R pyproject.toml README.md fencelock "$2/source"
"$1" -m pip wheel --no-index --no-build-isolation --wheel-dir "$2" "$2/source"
"$1" -m pip install --no-index --target "$2/installed" "$2"/fencelock-*.whl
test -f "$2/installed/fencelock/py.typed"`

	cmd := exec.Command("sh", "-exc", script, "sh", t.Python(), dir)
	cmd.Dir = t.path("client/python")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("install the Python client: %w\n%s", err, out)
	}

	return errors.Join(
		os.Setenv("PYTHONPATH", filepath.Join(dir, "installed")),
		os.Setenv("PYTHONSAFEPATH", "1"), // or the sources in the working directory would come first

		// The tests start hundreds of interpreters. Without a cache, each would spend seconds compiling its libraries.
		os.Setenv("PYTHONPYCACHEPREFIX", filepath.Join(dir, "bytecode")),
		os.Unsetenv("PYTHONDONTWRITEBYTECODE"),
	)
}

// JavaScriptWorker returns the command of JavaScript's worker. It works after InstallJavaScript.
func (t Tree) JavaScriptWorker() []string {
	return []string{"node", t.path("test/integration/clients/worker.mjs")}
}

// InstallJavaScript installs the tests' libraries, and a package that it makes from the client's sources.
func (t Tree) InstallJavaScript() error {
	for _, script := range []string{"install.sh", "pack.sh"} {
		if out, err := exec.Command(t.path("client/js/test/" + script)).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w\n%s", script, err, out)
		}
	}
	return nil
}

// quickJVM has the options for a JVM that ends too soon for the optimizing compiler to pay off.
const quickJVM = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"

// JavaOptions returns the options for a short-lived JVM.
func JavaOptions() []string { return strings.Fields(quickJVM) }

// MavenOptions returns a variable for Maven's environment.
func MavenOptions() string { return "MAVEN_OPTS=" + quickJVM + " " + os.Getenv("MAVEN_OPTS") }

// JavaCommand returns the command that runs a class from the core module's tests, such as Worker. It works after InstallJava.
func JavaCommand(class string) []string {
	return slices.Concat([]string{"java"}, JavaOptions(), []string{"io.github.fencelock." + class})
}

// InstallJava builds the core module's jar into dir. From then on, every child process has the jar and the module's
// test classes on its class path.
func (t Tree) InstallJava(dir string) error {
	// The results are copied, because TestJava builds them again while workers run.
	const script = `
mvn --batch-mode --quiet --projects fencelock -DskipTests -Dmaven.javadoc.skip -Dmaven.source.skip \
	clean package dependency:copy-dependencies -DoutputDirectory="$1"
cp -R fencelock/target/fencelock-*.jar fencelock/target/test-classes "$1"`

	cmd := exec.Command("sh", "-exc", script, "sh", dir)
	cmd.Dir = t.path("client/java")
	cmd.Env = append(cmd.Environ(), MavenOptions())
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build the Java client: %w\n%s", err, out)
	}

	return os.Setenv("CLASSPATH", filepath.Join(dir, "test-classes")+":"+filepath.Join(dir, "*"))
}
