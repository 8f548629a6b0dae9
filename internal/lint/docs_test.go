package lint

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	testFunction = regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)\w+)\(`)
	testInText   = regexp.MustCompile("`(Test[A-Z]\\w+)`")
	testCommand  = regexp.MustCompile(`(?m)^go test -run '([^']+)' (\S+)`)
)

// TestDocumentedTests checks that the tests in the documents exist, so that readers can run them.
func TestDocumentedTests(t *testing.T) {
	t.Chdir(root)
	tests := map[string][]string{} // by directory
	exists := map[string]bool{}
	for _, pattern := range []string{"*_test.go", "*/*_test.go", "*/*/*_test.go"} {
		files, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			for _, f := range testFunction.FindAllStringSubmatch(read(t, file), -1) {
				exists[f[1]] = true
				tests[path.Dir(file)] = append(tests[path.Dir(file)], f[1])
			}
		}
	}
	docs, err := filepath.Glob("docs/*.md")
	if err != nil || len(docs) == 0 {
		t.Fatal("no documents: ", err)
	}
	for _, doc := range docs {
		text := read(t, doc)
		for _, m := range testInText.FindAllStringSubmatch(text, -1) {
			if !exists[m[1]] {
				t.Errorf("%s: there is no test %s", doc, m[1])
			}
		}
		for _, m := range testCommand.FindAllStringSubmatch(text, -1) {
			found, run := 0, regexp.MustCompile(m[1])
			for _, name := range tests[path.Clean(m[2])] {
				if run.MatchString(name) {
					found++
				}
			}
			if want := 1 + strings.Count(m[1], "|"); found < want {
				t.Errorf("%s: %q finds %d tests in %s, want at least %d", doc, m[1], found, m[2], want)
			}
		}
	}
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
