// Command release builds the files of a release from the last commit, and writes them to dist/:
//
//   - for each system, an archive with the program and its licenses
//   - Debian and RPM packages, described by deploy/package/nfpm.yaml
//   - sbom.json, the list of the included modules (CycloneDX)
//   - provenance.json, which states what was built from which commit (in-toto, SLSA)
//   - SHA256SUMS, and its signature if COSIGN_KEY names a key of cosign
//
// Usage:
//
//	go run -C tools ./release
//	go run -C tools ./release -packages FILE DIR    # only the packages for this system, with the program FILE
//
// Builds are reproducible: the same commit and Go version produce the same bytes on every machine. To check this, one
// program is built twice, the second time in another directory and without a cache.
package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"time"
)

// systems are those that programs are built for. On Windows, only the client commands work.
var systems = []string{"linux/amd64", "linux/arm64", "darwin/amd64", "darwin/arm64", "windows/amd64", "windows/arm64"}

// maxDownload is the maximum size in bytes of an archive or a package.
const maxDownload = 12_000_000

func main() {
	program := flag.String("packages", "", "only write the packages for this system, with the binary in this `file`")
	flag.Parse()
	if err := run(*program, flag.Arg(0)); err != nil {
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

// run builds a release or, if program is not empty, only packages, which it writes to the directory dir.
func run(program, dir string) error {
	root, err := output("git", "rev-parse", "--show-toplevel")
	if err != nil {
		return err
	}
	work, err := os.MkdirTemp("", "pontoon-release-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	r := &release{sources: root, work: work, dist: filepath.Join(root, "dist")}
	if program == "" {
		return r.build()
	}
	program, perr := filepath.Abs(program)
	r.dist, err = filepath.Abs(dir)
	if err := errors.Join(perr, err, r.open()); err != nil {
		return err
	}
	return r.packages(runtime.GOOS+"/"+runtime.GOARCH, program, program)
}

// release is what the files of a release depend on, and where they are written.
type release struct {
	sources, work, dist string // directories

	module, version, commit, author string
	time                            time.Time // of the commit
	files                           []string  // names of the files in dist
}

// open reads the version and the commit of the sources.
func (r *release) open() error {
	text, err := os.ReadFile(filepath.Join(r.sources, "main.go"))
	if err != nil {
		return err
	}
	version := regexp.MustCompile(`(?m)^const version = "(.+)"$`).FindSubmatch(text)
	if version == nil {
		return errors.New("main.go has no constant named version")
	}
	r.version = string(version[1])
	if r.module, err = output("go", "list", "-C", r.sources, "-m"); err != nil {
		return err
	}
	commit, err := output("git", "-C", r.sources, "log", "-1", "--format=%H %ct %an <%ae>")
	if err != nil {
		return err
	}
	fields := strings.SplitN(commit, " ", 3)
	seconds, err := strconv.ParseInt(fields[1], 10, 64)
	if err != nil {
		return err
	}
	r.commit = fields[0]
	r.time = time.Unix(seconds, 0).UTC()
	r.author = fields[2]
	return nil
}

func (r *release) build() error {
	if err := checkTools(); err != nil {
		return err
	}
	changes, err := output("git", "-C", r.sources, "status", "--porcelain")
	if err != nil {
		return err
	}
	if changes != "" {
		return fmt.Errorf("there are changes that are not in the last commit; commit or stash them:\n%s", changes)
	}
	sources := []string{r.sources, filepath.Join(r.work, "sources"), filepath.Join(r.work, "elsewhere")}
	for i := range 2 { // clones do not contain ignored files
		if _, err := output("git", "clone", "--quiet", sources[i], sources[i+1]); err != nil {
			return err
		}
	}
	r.sources = sources[1]
	if err := errors.Join(r.open(), os.RemoveAll(r.dist), os.Mkdir(r.dist, 0o755)); err != nil {
		return err
	}
	programs := map[string]string{} // by system
	for _, system := range systems {
		programs[system] = filepath.Join(r.work, strings.ReplaceAll(system, "/", "-"))
		if err := r.compile(r.sources, programs[system], system); err != nil {
			return err
		}
	}
	again := filepath.Join(r.work, "again")
	if err := r.compile(sources[2], again, systems[0], "GOCACHE="+filepath.Join(r.work, "cache")); err != nil {
		return err
	}
	if err := same(programs[systems[0]], again); err != nil {
		return err
	}
	for _, system := range systems {
		if err := r.archive(system, programs[system]); err != nil {
			return err
		}
		if strings.HasPrefix(system, "linux/") {
			if err := r.packages(system, programs[system], programs[runtime.GOOS+"/"+runtime.GOARCH]); err != nil {
				return err
			}
		}
	}
	if err := r.checkSizes(); err != nil {
		return err
	}
	if err := r.writeBOM(programs); err != nil {
		return err
	}
	if err := r.writeProvenance(); err != nil {
		return err
	}
	if err := r.writeSums(); err != nil {
		return err
	}
	return r.sign()
}

// checkTools returns an error now rather than after minutes of compilation.
func checkTools() error {
	if here := runtime.GOOS + "/" + runtime.GOARCH; !strings.Contains(strings.Join(systems[:4], " "), here) {
		return fmt.Errorf("releases must be built on one of %s, not on %s", strings.Join(systems[:4], ", "), here)
	}
	if os.Getenv("COSIGN_KEY") == "" {
		return nil
	}
	if _, err := exec.LookPath("cosign"); err != nil {
		return fmt.Errorf("COSIGN_KEY is set, but cosign is not installed: %w", err)
	}
	return nil
}

func output(name string, args ...string) (string, error) {
	out, err := exec.Command(name, args...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%s %s: %w: %s", name, args[0], err, exit.Stderr)
	}
	return strings.TrimSpace(string(out)), err
}

// compile builds a program that depends only on the sources, the commit and the Go version. GOFLAGS must not be empty,
// or the value set with go env -w would apply.
func (r *release) compile(sources, program, system string, env ...string) error {
	goos, goarch, _ := strings.Cut(system, "/")
	cmd := exec.Command("go", "build", "-o", program,
		"-ldflags=-s -w -X github.com/prometheus/common/version.Revision="+r.commit, ".")
	cmd.Dir = sources
	cmd.Stdout = os.Stderr
	cmd.Stderr = os.Stderr
	cmd.Env = append(os.Environ(),
		"GOOS="+goos, "GOARCH="+goarch, "GOAMD64=v1", "GOARM64=v8.0",
		"CGO_ENABLED=0", "GOFIPS140=off", "GOEXPERIMENT=", "GOWORK=off",
		"GOFLAGS=-trimpath -buildvcs=false")
	cmd.Env = append(cmd.Env, env...)
	fmt.Fprintln(os.Stderr, "go build for", system)
	return cmd.Run()
}

func same(a, b string) error {
	one, err := os.ReadFile(a)
	if err != nil {
		return err
	}
	two, err := os.ReadFile(b)
	if err == nil && !bytes.Equal(one, two) {
		err = fmt.Errorf("two builds of %s differ: the binary contains something that depends on the machine",
			filepath.Base(a))
	}
	return err
}

// write creates a file of the release.
func (r *release) write(name string, content []byte) error {
	r.files = append(r.files, name)
	return os.WriteFile(filepath.Join(r.dist, name), content, 0o644)
}

func (r *release) checkSizes() error {
	for _, name := range r.files {
		info, err := os.Stat(filepath.Join(r.dist, name))
		if err != nil {
			return err
		}
		if info.Size() > maxDownload {
			return fmt.Errorf("%s has %d bytes, more than %d", name, info.Size(), maxDownload)
		}
	}
	return nil
}
