package docs

import (
	"cmp"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// docStep is a command, and the result that the page shows for it.
type docStep struct {
	line    int    // of the page
	command string // one or more lines
	status  string // such as `201, ETag: "1"`; not checked if it is empty
	output  []string
}

// docExpected matches a line that ends in, or consists of, an expected output or status.
var docExpected = regexp.MustCompile(`^(.*?)\s*# (→ .*|[1-5]\d\d(?:, .*)?)$`)

// docSteps splits the shell blocks of a page into steps. A step ends at an empty line, and before a command that
// follows an expected result.
func docSteps(t *testing.T, text string, least int) (steps []docStep) {
	t.Helper()
	inBlock, inShellBlock := false, false
	complete := false // the next command starts a new step
	for i, line := range strings.Split(text, "\n") {
		if strings.HasPrefix(line, "```") {
			inShellBlock, inBlock = !inBlock && line == "```sh", !inBlock
			complete = true
			continue
		}
		if !inShellBlock || line == "" {
			complete = true
			continue
		}
		expected := ""
		if m := docExpected.FindStringSubmatch(line); m != nil {
			line, expected = m[1], m[2]
		}
		if line != "" {
			if complete {
				steps = append(steps, docStep{line: i + 1})
			}
			steps[len(steps)-1].command += line + "\n"
			complete = false
		}
		if expected == "" {
			continue
		}
		complete = true
		step := &steps[len(steps)-1]
		if output, ok := strings.CutPrefix(expected, "→ "); ok {
			step.output = append(step.output, output)
		} else {
			step.status = expected
		}
	}
	if inBlock || len(steps) < least {
		t.Fatalf("found %d steps, want at least %d; the last block is not closed: %v", len(steps), least, inBlock)
	}
	return steps
}

// manualPages returns the paths of all documents.
func manualPages(t *testing.T) (pages []string) {
	for _, pattern := range []string{"../../*.md", "../../docs/*.md", "../../docs/*/*.md"} {
		found, err := filepath.Glob(pattern)
		if err != nil || len(found) < 3 {
			t.Fatal(pattern, found, err)
		}
		pages = append(pages, found...)
	}
	return pages
}

// Links in the documents lead to files and headings that exist.
func TestDocsLinks(t *testing.T) {
	for _, page := range manualPages(t) {
		for _, m := range regexp.MustCompile(`\]\(([^)]+)\)`).FindAllStringSubmatch(harness.ReadFile(t, page), -1) {
			file, anchor, _ := strings.Cut(m[1], "#")
			target := page
			if file != "" {
				target = filepath.Join(filepath.Dir(page), file)
			}
			if strings.HasPrefix(file, "https://") {
				continue
			}
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s links to %s: %v", page, m[1], err)
			} else if anchor != "" && !hasHeading(harness.ReadFile(t, target), anchor) {
				t.Errorf("%s links to %s, but there is no such heading", page, m[1])
			}
		}
	}
}

// The contents page lists every page of the guide and the reference.
func TestContentsAreComplete(t *testing.T) {
	contents := harness.ReadFile(t, "../../docs/README.md")
	for _, page := range manualPages(t) {
		name, inDocs := strings.CutPrefix(page, "../../docs/")
		isExempt := !inDocs || name == "README.md" || strings.HasPrefix(name, "decisions/")
		if !isExempt && !strings.Contains(contents, "]("+name+")") {
			t.Errorf("docs/README.md does not link to %s", name)
		}
	}
}

// The pages and sections that hints, help texts, comments and the files in deploy refer to exist.
func TestReferencesToDocs(t *testing.T) {
	reference := regexp.MustCompile(`(?:"([A-Z][^"\n]*?)\\?" in )?\b(docs/[a-z./-]+\.md)(?:#([a-z-]+))?`)
	found := 0
	err := filepath.WalkDir("../..", func(file string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{".git", "build", "dist", "testdata"}, entry.Name()) {
			return filepath.SkipDir
		}
		if entry.IsDir() || !slices.Contains([]string{".go", ".js", ".sh", ".txt", ".yaml", ".yml"}, filepath.Ext(file)) {
			return nil
		}
		for _, m := range reference.FindAllStringSubmatch(harness.ReadFile(t, file), -1) {
			found++
			anchor := cmp.Or(m[3], anchorOf(m[1]))
			page, err := os.ReadFile("../../" + m[2])
			if err != nil || (anchor != "" && !hasHeading(string(page), anchor)) {
				t.Errorf("%s refers to %s, but there is no such page or heading", file, m[0])
			}
		}
		return nil
	})
	if err != nil || found < 100 {
		t.Errorf("found %d references, want at least 100; error: %v", found, err)
	}
}

// anchorOf returns the anchor that GitHub gives to a heading.
func anchorOf(heading string) string {
	words := regexp.MustCompile(`[^\w -]`).ReplaceAllString(strings.ToLower(heading), "")
	return strings.ReplaceAll(words, " ", "-")
}

// hasHeading reports whether a page has a heading with this anchor on GitHub.
func hasHeading(page, anchor string) bool {
	for _, m := range regexp.MustCompile(`(?m)^#+ (.+)$`).FindAllStringSubmatch(page, -1) {
		if anchorOf(m[1]) == anchor {
			return true
		}
	}
	return false
}

// The Go code in docs/reference/recipes.md is copied from the examples of package client, whose tests run it.
func TestRecipesInGo(t *testing.T) {
	examples := harness.ReadFile(t, "../../client/recipes_test.go") + harness.ReadFile(t, "../../client/example_test.go")
	examples += strings.ReplaceAll(examples, "\n\t", "\n") // the bodies of functions, as the page shows them
	snippets := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(harness.ReadFile(t, "../../docs/reference/recipes.md"), -1)
	if len(snippets) < 6 {
		t.Errorf("docs/reference/recipes.md has only %d Go snippets", len(snippets))
	}
	for _, snippet := range snippets {
		if !strings.Contains(examples, "\n"+snippet[1]) {
			t.Errorf("docs/reference/recipes.md has Go code that is not in an example of package client:\n%s", snippet[1])
		}
	}
}

// The guides name this version's image and packages. The chart would not use an image with another tag.
func TestGuidesNameThisVersion(t *testing.T) {
	version := strings.Fields(harness.RunTool(t, pontoontest.Binary(t), "version"))[1]
	versioned := regexp.MustCompile(`pontoon[:_-]\d+\.\d+\.\d+\S*`)
	for _, file := range []string{"docs/reference/helm.md", "docs/reference/packages.md", "deploy/Dockerfile"} {
		for _, name := range versioned.FindAllString(harness.ReadFile(t, "../../"+file), -1) {
			if !strings.Contains(name, version) {
				t.Errorf("%s names %s, want version %s", file, name, version)
			}
		}
	}
}

// otherPrograms matches commands of other programs, which have their own flags.
var otherPrograms = regexp.MustCompile("(?m)" +
	"(?:docker|kubectl|&& helm) .*$|^(?:curl|etcdctl|consul|cosign|helm|sha256sum|systemctl|useradd) .*$|" +
	"`(?:age |aws |etcdctl|etcdutl|consul|helm|systemctl|--max-time|--path-as-is|--uid|git |--set|--wait)[^`]*`")

// TestReadmeNames checks that the flags and environment variables in the documents exist.
func TestReadmeNames(t *testing.T) {
	t.Parallel()
	text := harness.ReadFile(t, "../../README.md")
	for _, page := range strings.Fields("backups checklist concepts deploy emergencies operate security tutorial undo") {
		text += harness.ReadFile(t, "../../docs/"+page+".md")
	}
	for _, page := range strings.Fields("alerts backups data-directory guarantees health helm members packages proxies " +
		"restores sites sizing upgrades") {
		text += harness.ReadFile(t, "../../docs/reference/"+page+".md")
	}
	flags := harness.FlagsOf(t, "flags")
	known := slices.Collect(maps.Keys(flags))
	const flagName = `--([a-z][a-z-]*)`
	for _, command := range []string{
		"backup", "bench", "demo", "history", "ls", "members add", "members remove", "put", "recover", "restore", "verify",
		"undo", "apply", "watch", "token create", "token update", "etcd check", "connection",
	} {
		help := harness.RunTool(t, pontoontest.Binary(t), strings.Fields(command+" --help")...)
		known = append(known, harness.Submatches(flagName, help)...)
	}
	for _, m := range regexp.MustCompile(flagName).FindAllStringSubmatch(otherPrograms.ReplaceAllString(text, ""), -1) {
		if !slices.Contains(known, m[1]) {
			t.Errorf("the documents mention the flag --%s, which does not exist", m[1])
		}
	}
	for _, m := range regexp.MustCompile(`PONTOON_([A-Z_]+)`).FindAllStringSubmatch(text, -1) {
		if name := strings.ToLower(strings.ReplaceAll(m[1], "_", "-")); !slices.Contains(known, name) {
			t.Errorf("the documents mention the variable PONTOON_%s, but there is no flag --%s", m[1], name)
		}
	}
}
