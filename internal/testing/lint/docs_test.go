package lint

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	testFunction     = regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)\w+)\(`)
	testName         = regexp.MustCompile(`\b(Test[A-Z]\w*)(.?)`)
	testAlternatives = regexp.MustCompile(`\b(Test\w*)\(([\w|]+)\)`) // such as TestProcess(Chaos|DiskFailure)
	testCommand      = regexp.MustCompile(`(?m)^go test (?:-tags long )?-run '([^']+)' (\S+)`)
	sourcePath       = regexp.MustCompile("`((?:api|client|docs|internal|pontoontest|tests)/[\\w./-]+)`")
)

// TestDocsNames checks that the tests and the paths in the documents and scripts exist, because go test ignores unknown
// names.
func TestDocsNames(t *testing.T) {
	t.Chdir(root)
	all, byDir := testsByDirectory(t)
	all = append(all, "TestName") // a placeholder
	var docs []string
	for _, pattern := range []string{"docs/*.md", "docs/*/*.md"} {
		found, err := filepath.Glob(pattern)
		if err != nil || len(found) == 0 {
			t.Fatalf("no documents match %s: %v", pattern, err)
		}
		docs = append(docs, found...)
	}
	docs = append(docs, "ARCHITECTURE.md", "CONTRIBUTING.md", "Makefile", ".ci/run", "internal/testing/lint/mutantlist_test.go")
	for _, page := range docs {
		text := read(t, page)
		for _, pattern := range testPatterns(text) {
			if !slices.ContainsFunc(all, regexp.MustCompile(pattern).MatchString) {
				t.Errorf("%s: no test matches %s", page, pattern)
			}
		}
		for _, m := range testCommand.FindAllStringSubmatch(text, -1) {
			found, run := 0, regexp.MustCompile(m[1])
			for _, name := range byDir[path.Clean(m[2])] {
				if run.MatchString(name) {
					found++
				}
			}
			if want := 1 + strings.Count(m[1], "|"); found < want {
				t.Errorf("%s: %q finds %d tests in %s, want at least %d", page, m[1], found, m[2], want)
			}
		}
		for _, m := range sourcePath.FindAllStringSubmatch(text, -1) {
			if _, err := os.Stat(m[1]); err != nil {
				t.Errorf("%s: %v", page, err)
			}
		}
	}
}

// testPatterns returns a regular expression for each test that a text mentions. A name before a backquote must be
// complete. Other names may be prefixes, as in the -run flag.
func testPatterns(text string) (patterns []string) {
	for _, m := range testName.FindAllStringSubmatch(text, -1) {
		if m[2] == "`" {
			m[1] += "$"
		}
		patterns = append(patterns, "^"+m[1])
	}
	for _, m := range testAlternatives.FindAllStringSubmatch(text, -1) {
		for end := range strings.SplitSeq(m[2], "|") {
			patterns = append(patterns, "^"+m[1]+end)
		}
	}
	return patterns
}

func testsByDirectory(t *testing.T) (all []string, byDir map[string][]string) {
	byDir = map[string][]string{}
	err := filepath.WalkDir(".", func(file string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(file, "_test.go") {
			return err
		}
		for _, m := range testFunction.FindAllStringSubmatch(read(t, file), -1) {
			all, byDir[path.Dir(file)] = append(all, m[1]), append(byDir[path.Dir(file)], m[1])
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all, byDir
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
