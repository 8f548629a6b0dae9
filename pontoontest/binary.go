package pontoontest

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
)

// BinaryVariable is the name of an environment variable. If it is set, [Binary] returns its value, which must be an
// absolute path, and builds nothing.
const BinaryVariable = "PONTOON_TEST_BINARY"

// Binary returns the path of the pontoon binary, which is both the server and the command-line client.
//
// It builds the version that the test's go.mod selects, without the race detector. The binary is in Go's build cache:
// test packages share it, it is rebuilt only if its source has changed, and the go command eventually deletes it. In
// this build, a cluster that awaits a restore opens after 10 seconds instead of a minute.
//
// The first build downloads the server's dependencies, even if you have run go mod download in the test's module. To
// run tests without network access, build the binary beforehand, and set PONTOON_TEST_BINARY to its path.
func Binary(t T) string {
	t.Helper()
	if path := os.Getenv(BinaryVariable); path != "" {
		return path
	}
	path, err := buildOnce()
	if err != nil {
		t.Fatalf("pontoontest: could not build the server: %v", err)
	}
	return path
}

var buildOnce = sync.OnceValues(build)

// build builds the server in its own module, because the test's go.sum does not list the server's dependencies.
func build() (path string, err error) {
	const module = "pontoon"
	source, err := goCommand("", "list", "-m", "-f", "{{.Dir}}", module)
	if err != nil {
		return "", err
	}
	if source == "" {
		return "", fmt.Errorf("a vendor directory does not contain its source; build it yourself, and set %s to its path",
			BinaryVariable)
	}
	// Test packages run concurrently. With this lock, only the first one links the binary, and the others do not start
	// it while it is being written.
	lock, err := os.Open(source)
	if err != nil {
		return "", err
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return "", fmt.Errorf("lock %s: %w", source, err)
	}
	// Unlike go build, go run caches the binary. The first time, it runs a temporary copy, which it then deletes.
	const testBuild = "-ldflags=-X=" + module + "/internal/frontend.testBuild=yes"
	for range 2 {
		if path, err = goCommand(source, "run", testBuild, `-exec=/bin/sh -c 'echo "$0"'`, "."); err != nil {
			return "", err
		}
		if _, err = os.Stat(path); err == nil {
			return path, readSources(source)
		}
	}
	return "", err
}

// readSources opens the directories and embedded files that the server is built from. The go command reuses the result of a test until a
// package that the test imports, or a file that it has read, changes. Without this, it would not run the test again
// after a change to the server.
func readSources(module string) error {
	const list = `{{with .Module}}{{if .Main}}{{$.Dir}}{{range $.EmbedFiles}}{{"\n"}}{{$.Dir}}/{{.}}{{end}}{{end}}{{end}}`
	paths, err := goCommand(module, "list", "-deps", "-f", list)
	for path := range strings.Lines(paths) {
		file, openErr := os.Open(strings.TrimSpace(path))
		if openErr != nil {
			return openErr
		}
		file.Close()
	}
	return err
}

// goCommand runs the go command in dir, and returns its output.
func goCommand(dir string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.Command("go", args...)
	cmd.Dir = dir
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", cmd, err, &stderr)
	}
	return strings.TrimSpace(string(out)), nil
}
