//go:build release

package dist

import (
	"archive/zip"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/require"
)

func TestWheel(t *testing.T) {
	p := newProject(t)
	p.run(t, `python3 -m venv venv; venv/bin/pip install --no-index "$DIST/fencelock-$VERSION-py3-none-any.whl"`)
	p.write(t, "main.py", `
import fencelock

with fencelock.lock("hello", timeout=30) as lock:
    print(lock.token)
`)

	p.startMember(t)
	p.wantToken(t, "venv/bin/python -I main.py")
}

func TestNPMPackage(t *testing.T) {
	p := newProject(t)
	p.write(t, "package.json", `{"type": "module"}`)
	p.run(t, `npm install --offline --no-audit "$DIST/fencelock-$VERSION-npm.tgz"`)
	p.write(t, "main.js", `
import { lock } from "fencelock"

await lock("hello", (l) => console.log(l.token))
`)

	p.startMember(t)
	p.wantToken(t, "node main.js")
}

const pom = `<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>com.example</groupId>
  <artifactId>hello</artifactId>
  <version>1</version>
  <repositories>
    <repository><id>dist</id><url>${project.baseUri}repository</url></repository>
  </repositories>
  <dependencies>%s</dependencies>
</project>`

func TestJars(t *testing.T) {
	p := newProject(t)
	repository, err := zip.OpenReader(filepath.Join(top, "dist", "fencelock-"+p.version+"-maven.zip"))
	require.NoError(t, err)
	defer repository.Close()
	require.NoError(t, os.CopyFS(filepath.Join(p.dir, "repository"), repository))

	// The program gets the core module only through the POMs of the other two.
	var dependencies strings.Builder
	depend := func(artifact, classifier, scope string) {
		fmt.Fprintf(&dependencies, "<dependency><groupId>io.github.fencelock</groupId><artifactId>%s</artifactId><version>%s</version>"+
			"<classifier>%s</classifier><scope>%s</scope></dependency>", artifact, p.version, classifier, scope)
	}
	depend("fencelock-shedlock", "", "compile")
	for _, artifact := range []string{"fencelock", "fencelock-spring-boot", "fencelock-shedlock"} {
		depend(artifact, "sources", "test")
		depend(artifact, "javadoc", "test")
	}
	p.write(t, "pom.xml", fmt.Sprintf(pom, &dependencies))

	// The local repository starts empty, because the user's may have the same version from another build.
	p.run(t, `mvn --batch-mode --quiet --strict-checksums -Dmaven.repo.local="$PWD/downloads" \
		org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies -DincludeScope=runtime -DoutputDirectory=lib`)

	p.write(t, "Main.java", `
import io.github.fencelock.Fencelock;
import java.time.Duration;

class Main {
    public static void main(String[] args) throws Exception {
        try (var locks = Fencelock.fromEnvironment().build(); var lock = locks.unfenced().lock("hello", Duration.ofSeconds(30))) {
            System.out.println(lock.token());
        }
    }
}
`)

	p.startMember(t)
	p.wantToken(t, "java -cp 'lib/*' Main.java")
}
