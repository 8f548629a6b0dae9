// Command etcd runs tests that were written for etcd on Pontoon. It requires Linux.
//
//	go run . [-v] [SUITE...] [FLAGS FOR THE TESTS]
//
// It builds the server from this repository. Most suites are published modules of other projects. The command copies
// the module and replaces only the code that starts etcd, so that it starts Pontoon instead (see the directory seams).
// known.txt lists the tests that cannot pass, and why. The run fails if any other test fails, or if one of these
// passes.
//
// Five suites are our own: differences sends the same requests to etcd and to Pontoon, and snapshots moves data between
// them. The others cause faults during the tests: swap replaces etcd's members with Pontoon, robustness uses etcd's
// test traffic and model, and programs runs programs that were written for etcd.
package main

import (
	"bufio"
	_ "embed"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"pontoon/pontoontest"
)

// suite is a set of tests.
type suite struct {
	name     string
	module   string   // the module to copy; by default, the tests are in this one
	version  string   // of module, if it is newer than the one in go.mod
	seam     []edit   // changes to the copy
	packages []string // packages with the tests, in the module
	args     []string // more arguments for go test
	programs []string // packages of programs to build; the tests get the directory with these programs
	flags    []string // for the tests, from the command line
}

// edit is a change to a file of a module. It replaces old with new. If with is set, it first replaces the whole file
// with that one.
type edit struct{ file, with, old, new string }

// kubernetesSuite returns the tests of a package of Kubernetes 1.38. They need Go 1.27, so their version is not in go.mod,
// where all other suites and etcd's programs would need it too.
func kubernetesSuite(name, pkg string) suite {
	return suite{
		name:     name,
		module:   "k8s.io/apiserver",
		version:  "v0.38.0",
		packages: []string{pkg},
		seam:     []edit{{file: "pkg/storage/etcd3/testserver/test_server.go", with: "seams/testserver/testserver.go"}},
	}
}

const integration = "framework/integration/cluster.go"

var suites = []suite{
	kubernetesSuite("kubernetes", "pkg/storage/etcd3"),
	kubernetesSuite("cacher", "pkg/storage/cacher"),
	{
		name:     "etcdctl",
		module:   "go.etcd.io/etcd/tests/v3",
		packages: []string{"common"},
		args:     []string{"-tags=e2e"},
		programs: []string{"go.etcd.io/etcd/etcdctl/v3"},
		seam: []edit{ // these tests start etcd with JWT, although they are about something else
			{file: "common/auth_test.go", old: "ClusterSize: 1, AuthToken: defaultAuthToken}))", new: "ClusterSize: 1}))"},
		},
	},
	{
		name:   "clients",
		module: "go.etcd.io/etcd/tests/v3",
		packages: []string{
			"integration/clientv3/concurrency", "integration/clientv3/experimental/recipes", "integration/clientv3/lease",
			"integration/clientv3/watch", "integration/clientv3/naming", "integration/clientv3",
		},
		seam: []edit{ // etcd's members still run, but connections of clients are forwarded to Pontoon
			{file: integration, old: "func NewCluster(", new: "var pontoon string\n\nfunc NewCluster("},
			{file: integration, old: "c := &Cluster{Cfg: cfg}", new: "pontoon = node.Start(t)\n\tc := &Cluster{Cfg: cfg}"},
			{file: integration, old: "c.WaitMembersMatch(t, c.ProtoMembers())"}, // Pontoon has other members
			{
				file: integration,
				old:  "go m.GRPCServer.Serve(m.GRPCListener)",
				new:  "m.ServerClosers = append(m.ServerClosers, node.Forward(m.GRPCListener, pontoon))",
			},
			{file: integration, old: "import (", new: "import (\n\t\"pontoon/tests/etcd/node\""},
		},
	},
	{name: "differences", packages: []string{"pontoon/tests/etcd/differences"}},
	{name: "snapshots", packages: []string{"pontoon/tests/etcd/snapshots"}},
	{name: "swap", packages: []string{"pontoon/tests/etcd/swap"}},
	{name: "robustness", packages: []string{"pontoon/tests/etcd/robustness"}},
	{name: "programs", packages: []string{"pontoon/tests/etcd/programs"}},
}

//go:embed known.txt
var knownText string

// known is a line of known.txt: tests that cannot pass.
type known struct {
	suite  string
	test   *regexp.Regexp
	skip   bool // do not run them
	failed bool // at least one of them has failed, as expected
}

func readKnown() (all []*known, err error) {
	for line := range strings.Lines(knownText) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		f := strings.Fields(line)
		if len(f) < 4 || (f[1] != "fails" && f[1] != "skip") {
			return nil, fmt.Errorf("known.txt: expected SUITE fails|skip TEST REASON, not %s", line)
		}
		test, err := regexp.Compile("^" + f[2] + "(/|$)")
		if err != nil {
			return nil, fmt.Errorf("known.txt: %w", err)
		}
		all = append(all, &known{suite: f[0], skip: f[1] == "skip", test: test})
	}
	return all, nil
}

func main() {
	verbose := flag.Bool("v", false, "print the output of all tests")
	run := flag.String("run", "", "`pattern` of tests to run, as for go test")
	flag.Parse()
	if err := runSuites(flag.Args(), *run, *verbose); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// runSuites runs the suites with these names, or all if there are none. Flags for the tests can follow.
func runSuites(names []string, run string, verbose bool) error {
	var flags []string
	if i := slices.IndexFunc(names, func(name string) bool { return strings.HasPrefix(name, "-") }); i >= 0 {
		names, flags = names[:i], names[i:]
	}
	list, err := readKnown()
	if err != nil {
		return err
	}
	work, err := os.MkdirTemp("", "pontoon-etcd-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	program := filepath.Join(work, "bin", "pontoon")
	if err := command("go", "build", "-C", "../..", "-o", program, ".").Run(); err != nil {
		return fmt.Errorf("could not build the server: %w", err)
	}
	if err := os.Symlink("pontoon", filepath.Join(work, "bin", "etcd")); err != nil { // for the suite etcdctl
		return err
	}
	// E2E_TEST_MINIMAL limits the suite etcdctl to clusters of one member, and of three with TLS.
	for name, value := range map[string]string{pontoontest.BinaryVariable: program, "E2E_TEST_MINIMAL": "true"} {
		if err := os.Setenv(name, value); err != nil {
			return err
		}
	}
	unexpected, ran := 0, 0
	for _, s := range suites {
		if len(names) > 0 && !slices.Contains(names, s.name) {
			continue
		}
		start := time.Now()
		s.flags = flags
		r, err := s.run(work, run, list, verbose)
		if err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		ran++
		unexpected += r.count("fail")
		fmt.Printf("%-12s %4d passed, %3d failed as expected, %3d skipped, %3d unexpected, %v\n", s.name,
			r.count("pass"), r.count("known"), r.count("skip"), r.count("fail"), time.Since(start).Round(time.Second))
	}
	switch {
	case ran == 0:
		return fmt.Errorf("no such suite: %q", names)
	case unexpected > 0:
		return fmt.Errorf("%d unexpected results", unexpected)
	}
	return nil
}

func command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.Stderr = os.Stderr
	return cmd
}

// prepare creates a changed copy of the module, and returns the flags that make the go command use it.
func (s *suite) prepare(work string) ([]string, error) {
	if s.module == "" {
		return nil, nil
	}
	dir := filepath.Join(work, s.name)
	modfile, err := s.writeModfile(dir)
	if err != nil {
		return nil, err
	}
	out, err := command("go", "mod", "download", "-modfile="+modfile, "-json", s.module).Output()
	if err != nil {
		return nil, fmt.Errorf("could not download %s: %w", s.module, err)
	}
	var from struct{ Dir string }
	if err := json.Unmarshal(out, &from); err != nil {
		return nil, err
	}
	if err := os.CopyFS(dir, os.DirFS(from.Dir)); err != nil {
		return nil, err
	}
	for _, e := range s.seam {
		if err := e.apply(dir); err != nil {
			return nil, fmt.Errorf("%s: %w", e.file, err)
		}
	}
	err = command("go", "mod", "edit", "-replace", s.module+"="+dir, modfile).Run()
	return []string{"-mod=mod", "-modfile=" + modfile}, err
}

// writeModfile copies go.mod and go.sum to base.mod and base.sum, with the suite's version of its module.
func (s *suite) writeModfile(base string) (modfile string, err error) {
	for _, ext := range []string{"mod", "sum"} {
		text, err := os.ReadFile("go." + ext)
		if err == nil {
			err = os.WriteFile(base+"."+ext, text, 0o600)
		}
		if err != nil {
			return "", err
		}
	}
	modfile = base + ".mod"
	if s.version == "" {
		return modfile, nil
	}
	if err := command("go", "get", "-modfile="+modfile, s.module+"@"+s.version).Run(); err != nil {
		return "", fmt.Errorf("could not get %s %s, which may need a newer Go: %w", s.module, s.version, err)
	}
	return modfile, nil
}

func (e *edit) apply(dir string) error {
	path := filepath.Join(dir, e.file)
	source := path
	if e.with != "" {
		source = e.with
	}
	text, err := os.ReadFile(source)
	if err != nil {
		return err
	}
	if !strings.Contains(string(text), e.old) {
		return fmt.Errorf("it does not contain %q", e.old)
	}
	if err := os.Remove(path); err != nil { // because it is read-only
		return err
	}
	return os.WriteFile(path, []byte(strings.ReplaceAll(string(text), e.old, e.new)), 0o600)
}

// results has the result of each test: pass, skip, known (it failed as expected) or fail. A test with subtests is
// included only if it failed although all its subtests passed.
type results map[event]string

func (r results) count(result string) (n int) {
	for _, x := range r {
		if x == result {
			n++
		}
	}
	return n
}

// run runs the tests of a suite that match the pattern run. work is a directory for temporary files.
func (s *suite) run(work, run string, list []*known, verbose bool) (results, error) {
	list = slices.DeleteFunc(slices.Clone(list), func(k *known) bool { return k.suite != s.name })
	args, err := s.prepare(work)
	if err != nil {
		return nil, err
	}
	args = append(args, s.args...)
	var skip []string
	for _, k := range list {
		if k.skip {
			skip = append(skip, k.test.String())
		}
	}
	if len(skip) > 0 {
		args = append(args, "-skip", strings.Join(skip, "|"))
	}
	for _, p := range s.packages {
		args = append(args, path.Join(s.module, p))
	}
	args = append(args, s.flags...)
	if len(s.programs) > 0 {
		bin := filepath.Join(work, "bin") + "/"
		if err := command("go", append([]string{"build", "-trimpath", "-o", bin}, s.programs...)...).Run(); err != nil {
			return nil, err
		}
		args = append(args, "-args", "-bin-dir="+bin)
	}
	r := results{}
	if err := r.test(run, args, list, verbose); err != nil {
		return nil, err
	}
	if n := r.count("fail"); n > 0 && n <= maxRetries && s.module != "" {
		var retry []string // includes skipped tests, because etcd's tests skip the rest after a failure
		for test, result := range r {
			top, _, _ := strings.Cut(test.Test, "/")
			if (result == "fail" || result == "skip") && !slices.Contains(retry, top) {
				retry = append(retry, top)
			}
		}
		slices.Sort(retry)
		pattern := "^(" + strings.Join(retry, "|") + ")$"
		if retry[0] == "" { // a package has failed as a whole, so some of its tests may not have run
			pattern, r = run, results{}
		}
		fmt.Printf("Retrying the tests that match %q, because their timeouts are short\n", pattern)
		if err := r.test(pattern, args, list, verbose); err != nil {
			return nil, err
		}
	}
	for _, k := range list {
		if !k.skip && !k.failed && run == "" {
			r[event{Test: k.test.String()}] = "fail"
			fmt.Printf("PASSED, but known.txt expects a failure: %s %s\n", k.suite, k.test)
		}
	}
	return r, nil
}

// maxRetries is the highest number of failed tests that are repeated.
const maxRetries = 5

// test runs go test, and adds the results.
func (r results) test(run string, args []string, list []*known, verbose bool) error {
	test := []string{"test", "-json", "-vet=off", "-count=1", "-timeout=1h", "-run", run}
	cmd := command("go", slices.Concat(test, args)...)
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	err = r.read(out, list, verbose)
	exit := cmd.Wait()
	if err == nil && len(r) == 0 {
		err = errors.Join(errors.New("no test ran"), exit)
	}
	return err
}

// event is a line of output of go test -json.
type event struct{ Action, Package, Test, Output string }

// markParents adds everything that contains the test: its parent tests, and its package.
func (e event) markParents(all map[event]bool) {
	for e.Test != "" {
		e.Test = e.Test[:max(0, strings.LastIndexByte(e.Test, '/'))]
		all[e] = true
	}
}

// read adds the results in the output of go test -json.
func (r results) read(out io.Reader, list []*known, verbose bool) error {
	output := map[event]*strings.Builder{} // of packages and tests that have not ended
	hasResults := map[event]bool{}         // packages and tests with subtests that have ended
	hasFailures := map[event]bool{}        // those with subtests that have failed
	for lines := bufio.NewReader(out); ; {
		line, err := lines.ReadBytes('\n')
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return err
		}
		var e event
		if err := json.Unmarshal(line, &e); err != nil {
			return fmt.Errorf("unexpected output of go test: %s: %w", line, err)
		}
		test := event{Package: e.Package, Test: e.Test}
		if output[test] == nil {
			output[test] = &strings.Builder{}
		}
		output[test].WriteString(e.Output)
		if verbose || e.Action == "build-output" {
			fmt.Print(e.Output)
		}
		switch e.Action {
		case "fail":
			// A test binary prints FAIL after its last test. If it crashes before that, the package itself fails.
			died := e.Test == "" && !strings.Contains("\n"+output[test].String(), "\nFAIL\n")
			if died || !hasFailures[test] {
				r.fail(test, list, output[test].String())
			}
			test.markParents(hasFailures)
		case "pass", "skip":
			if e.Action == "skip" && strings.HasPrefix(e.Package, "pontoon/tests/") { // a program is not installed
				fmt.Print(output[test])
			}
			delete(r, test)
			if e.Test != "" && !hasResults[test] {
				r[test] = e.Action
			}
		default:
			continue
		}
		test.markParents(hasResults)
		delete(output, test)
	}
	for test, text := range output {
		if test.Test != "" && !hasResults[test] {
			r.fail(test, list, text.String()+"The test did not end.\n")
		}
	}
	return nil
}

// fail adds a failed test, and prints its output unless the failure is expected.
func (r results) fail(test event, list []*known, output string) {
	for _, k := range list {
		if k.test.MatchString(test.Test) {
			k.failed = true
			r[test] = "known"
			return
		}
	}
	r[test] = "fail"
	fmt.Printf("FAILED: %s %s\n%s", test.Package, test.Test, output)
}
