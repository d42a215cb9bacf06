//go:build system

package main

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

// These programs print what a client offers, one item per line: "lock" for an export, "lock(ttl)" for an option,
// "Lock.put" for a method or property, and "StaleError<FencelockError" for an error's base class.
const (
	describePython = `
import inspect, fencelock

def options(name, function):
    for parameter in inspect.signature(function).parameters.values():
        if parameter.kind == parameter.KEYWORD_ONLY:
            print(f"{name}({parameter.name})")

for name in fencelock.__all__:
    value = getattr(fencelock, name)
    if "async" in name.lower():  # JavaScript has only these, under the plain names
        continue
    print(name)
    if inspect.isroutine(value) or name == "Client":
        options(name, value)
    elif issubclass(value, fencelock.FencelockError) and name != "FencelockError":
        print(f"{name}<{value.__base__.__name__}")

sequencer = fencelock.Sequencer("a", 1)
owners = {"Client": fencelock.Client, "Lock": fencelock.Lock, "Sequencer": sequencer, "LostError": fencelock.LostError}
for name, owner in owners.items():
    for member in set(dir(owner)) - set(dir(Exception)):
        if not member.startswith("_") and "async" not in member and member != "aclose":
            print(f"{name}.{member}")
options("Lock.transaction", fencelock.Lock.transaction)
`
	// The options are those that the client lists when it refuses an unknown one.
	describeJavaScript = `
import fencelock from "fencelock"

const print = (item) => console.log(item.replace(/(?<=\b[a-z]\w*)[A-Z]/g, (letter) => "_" + letter.toLowerCase()))
for (const [name, value] of Object.entries(fencelock)) {
  print(name)
  if (value.prototype instanceof fencelock.FencelockError) print(name + "<" + Object.getPrototypeOf(value).name)
}

const lock = await fencelock.acquire("parity/" + process.pid)
const owners = {
  Client: [new fencelock.Client()],
  Lock: [lock],
  Sequencer: [fencelock.Sequencer, new fencelock.Sequencer("a", "1")],
  LostError: [new fencelock.LostError()],
}
const builtIn = [Object.prototype, Function.prototype, Error.prototype]
for (const [name, objects] of Object.entries(owners)) {
  for (let object of objects) {
    for (; !builtIn.includes(object); object = Object.getPrototypeOf(object)) {
      for (const member of Object.getOwnPropertyNames(object)) {
        const inherent = ["constructor", "prototype", "length", "stack", "toString", name === "LostError" && "name"]
        if (!inherent.includes(member)) print(name + "." + member)
      }
    }
  }
}

const work = () => {}
const calls = {
  Client: (options) => new fencelock.Client(options),
  lock: (options) => fencelock.lock("a", work, options),
  lockAll: (options) => fencelock.lockAll(["a"], work, options),
  semaphore: (options) => fencelock.semaphore("a", 1, work, options),
  acquire: (options) => fencelock.acquire("a", options),
  once: (options) => fencelock.once("a", work, { tick: new Date(0), ...options }),
  update: (options) => fencelock.update("a", work, options),
  updateAll: (options) => fencelock.updateAll(["a"], work, options),
  updateOnce: (options) => fencelock.updateOnce(["a"], {}, work, options),
}
for (const [name, call] of Object.entries(calls)) {
  const refusal = await Promise.resolve({ unknown: true }).then(call).catch((error) => error)
  for (const option of /want (.*)/.exec(refusal.message)[1].split(", ")) print(name + "(" + option + ")")
}
`
)

// differences lists where the two APIs differ on purpose, to follow their languages.
var differences = []struct {
	reason             string
	python, javaScript []string
}{
	{"A with statement needs objects. A callback needs only types.",
		[]string{"Acquisition", "Lock", "LockSet", "LostEvent", "MultiAcquisition", "Run", "Transaction"}, nil},
	{"JavaScript has plain objects for these.", []string{"Outcome", "Record", "Request", "Tx", "Txs"}, nil},
	{"Python's lock is also a decorator, which keeps the signature.", []string{"current_lock"}, []string{"locked", "Client.locked"}},
	{"Each has its own way to signal.", []string{"Lock.lost"}, []string{"Lock.signal", "Lock.held"}},
	{"Python cancels the task.", nil, []string{"lock(signal)", "lock_all(signal)", "semaphore(signal)", "acquire(signal)", "once(signal)"}},
	{"And so for an update.", nil, []string{"update(signal)", "update_all(signal)", "update_once(signal)"}},
	{"In JavaScript, one object of options serves both locks and updates.", nil, []string{
		"update(ttl)", "update_all(ttl)", "update_once(ttl)",
		"update(owner)", "update_all(owner)", "update_once(owner)",
		"update(labels)", "update_all(labels)", "update_once(labels)",
	}},
	{"Every driver for JavaScript has a pool.", []string{"SingleConnectionPool"}, nil},
	{"Only Django and SQLAlchemy choose a database by the model.", []string{"transaction(model)", "Lock.transaction(model)"}, nil},
	{"Each has its own settings for TLS.", []string{"Client(ssl_context)"}, []string{"Client(tls)"}},
	{"Python has the module logging.", nil, []string{"Client(logger)"}},
	{"In Python, this one may also be given by position.", nil, []string{"Client(endpoints)"}},
}

func TestPythonAndJavaScriptOfferTheSame(t *testing.T) {
	t.Parallel()
	needPython(t)
	needJavaScript(t)

	describe := func(dir, program string, args ...string) []string {
		need(t, program)
		cmd := exec.CommandContext(t.Context(), program, args...)
		cmd.Dir = dir
		cmd.Env = append(cmd.Environ(), sharedRig(t).variables()...)
		cmd.Stderr = t.Output()
		out, err := cmd.Output()
		require.NoError(t, err)
		return strings.Fields(string(out))
	}
	inPython := describe(pythonDir, python, "-c", describePython)
	inJavaScript := describe(javaScriptTests, "node", "--input-type=module", "--eval", describeJavaScript)

	var onlyPython, onlyJavaScript []string
	for _, d := range differences {
		onlyPython = append(onlyPython, d.python...)
		onlyJavaScript = append(onlyJavaScript, d.javaScript...)
	}

	compare := func(language string, own, other, want []string) {
		got := slices.DeleteFunc(slices.Clone(own), func(item string) bool { return slices.Contains(other, item) })
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(slices.Compact(got), want) {
			t.Errorf("only %s has\n%v, want\n%v", language, got, want)
		}
	}
	compare("Python", inPython, inJavaScript, onlyPython)
	compare("JavaScript", inJavaScript, inPython, onlyJavaScript)
}
