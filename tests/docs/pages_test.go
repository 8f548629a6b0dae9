package docs

import (
	"fmt"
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

// docs/api.md has an example of every feature of the API.
func TestDocsCoverAPI(t *testing.T) {
	var commands strings.Builder
	for _, step := range docSteps(t, harness.ReadFile(t, "../../docs/api.md"), 20) {
		commands.WriteString(strings.ReplaceAll(strings.TrimSpace(step.command), "\n", " ") + "\n")
	}
	text := commands.String()
	for _, feature := range []struct{ name, pattern string }{
		{"PUT /{key}", `-X PUT -d \S+ \$P/[a-z-]+$`},
		{"GET /{key}", `^curl \$P/my-key$`},
		{"HEAD /{key}", `-I \$P/my-key`},
		{"POST /{id}", `-X POST -d http\S+ \$P/4$`},
		{"DELETE /{id}", `-X DELETE \$P/4$`},
		{"DELETE on no id", `-X DELETE \$P/my-key`},
		{"GET /v1/kv/{key}", `^curl \$Q/v1/kv/\S+$`},
		{"HEAD /v1/kv/{key}", `-I \$P/v1/kv/`},
		{"consistency", `consistency=stale`},
		{"min_revision", `min_revision=`},
		{"revision", `v1/kv/\S+\?revision=`},
		{"304", `If-None-Match: "\d+"' \$P/v1/kv`},
		{"long poll", `Prefer: wait=`},
		{"the entry as JSON", `Accept: application/json' \$P/v1/kv/`},
		{"PUT /v1/kv/{key}", `-X PUT -d \S+ \$P/v1/kv/`},
		{"If-Match", `-X PUT -H 'If-Match: "`},
		{"update only", `If-Match: \*`},
		{"create only", `If-None-Match: \*`},
		{"ttl", `-X PUT .*\?ttl=`},
		{"lease", `-X PUT .*\?lease=`},
		{"Idempotency-Key", `-X PUT -H 'Idempotency-Key: `},
		{"representation", `Prefer: return=representation`},
		{"DELETE /v1/kv/{key}", `-X DELETE \$P/v1/kv/`},
		{"DELETE if", `-X DELETE -H 'If-Match`},
		{"list by prefix", `^curl "\$P/v1/kv\?prefix=`},
		{"list by range", `^curl "\$P/v1/kv\?start=\S+&end=`},
		{"limit", `limit=2`}, {"after", `after=`}, {"reverse", `reverse=true`},
		{"keys", `keys=true`}, {"count", `count=true`}, {"delimiter", `delimiter=/`},
		{"list at a revision", `v1/kv\?prefix=\S+&revision=`},
		{"export", `Accept: application/x-ndjson`},
		{"range delete", `-X DELETE "\$P/v1/kv\?`},
		{"history", `\?history=`},
		{"import", `--data-binary @\S+ "?\$[PQ]/v1/kv`}, {"atomic", `atomic=true`}, {"mode", `mode=create`},
		{"txn", `\$P/v1/txn`}, {"txn if", `"if":`}, {"txn else", `"else":`},
		{"watch key", `/v1/watch\?key=`}, {"watch prefix", `/v1/watch\?prefix=`},
		{"watch range", `/v1/watch\?start=\S+&end=`}, {"watch from", `watch\S+from=`},
		{"Last-Event-ID", `Last-Event-ID: `}, {"initial", `initial=true`}, {"prev", `prev=true`},
		{"events", `events=`}, {"progress", `progress=`}, {"SSE", `text/event-stream`},
		{"POST /v1/leases", `\$P/v1/leases$`}, {"GET /v1/leases/{id}", `^curl \$[PQ]/v1/leases/\$`},
		{"PUT /v1/leases/{id}", `-X PUT \$P/v1/leases/\$`}, {"DELETE /v1/leases/{id}", `-X DELETE \$P/v1/leases/\$`},
		{"GET /v1/members", `^curl \$P/v1/members$`}, {"POST /v1/members", `-d .*\$P/v1/members$`},
		{"PUT /v1/members/{id}", `-X PUT .*/v1/members/`}, {"DELETE /v1/members/{id}", `-X DELETE \$P/v1/members/`},
		{"promote", `/promote`}, {"leader", `\$P/v1/leader`},
		{"status", `/v1/status`}, {"livez", `/livez`}, {"readyz", `/readyz\?verbose`}, {"metrics", `/metrics`},
		{"root", `^curl \$P/$`}, {"openapi", `/v1/openapi.json`},
	} {
		if !regexp.MustCompile(`(?m)` + feature.pattern).MatchString(text) {
			t.Errorf("docs/api.md has no command for %s (%s)", feature.name, feature.pattern)
		}
	}
}

// Links in the documents lead to files and headings that exist.
func TestDocsLinks(t *testing.T) {
	var pages []string
	for _, pattern := range []string{"../../*.md", "../../docs/*.md", "../../docs/*/*.md"} {
		found, err := filepath.Glob(pattern)
		if err != nil || len(found) < 3 {
			t.Fatal(pattern, found, err)
		}
		pages = append(pages, found...)
	}
	for _, page := range pages {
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

// hasHeading reports whether a page has a heading with this anchor on GitHub.
func hasHeading(page, anchor string) bool {
	for _, m := range regexp.MustCompile(`(?m)^#+ (.+)$`).FindAllStringSubmatch(page, -1) {
		words := regexp.MustCompile(`[^\w -]`).ReplaceAllString(strings.ToLower(m[1]), "")
		if strings.ReplaceAll(words, " ", "-") == anchor {
			return true
		}
	}
	return false
}

// The Go code in docs/recipes.md is copied from the examples of package client, whose tests run it.
func TestRecipesInGo(t *testing.T) {
	examples := harness.ReadFile(t, "../../client/recipes_test.go") + harness.ReadFile(t, "../../client/example_test.go")
	examples += strings.ReplaceAll(examples, "\n\t", "\n") // the bodies of functions, as the page shows them
	snippets := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(harness.ReadFile(t, "../../docs/recipes.md"), -1)
	if len(snippets) < 6 {
		t.Errorf("docs/recipes.md has only %d Go snippets", len(snippets))
	}
	for _, snippet := range snippets {
		if !strings.Contains(examples, "\n"+snippet[1]) {
			t.Errorf("docs/recipes.md has Go code that is not in an example of package client:\n%s", snippet[1])
		}
	}
}

// procfile returns the arguments of the processes in the Procfile, by name.
func procfile(t *testing.T) map[string][]string {
	t.Helper()
	procs := map[string][]string{}
	for line := range strings.Lines(harness.ReadFile(t, "../../Procfile")) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' || strings.HasPrefix(line, "idle: ") {
			continue
		}
		name, command, ok := strings.Cut(line, ": exec ./start.sh ")
		if !ok || procs[name] != nil {
			t.Fatalf("Procfile: unexpected line %q", line)
		}
		procs[name] = strings.Fields(command)
	}
	return procs
}

// otherPrograms matches commands of other programs, which have their own flags.
var otherPrograms = regexp.MustCompile("(?m)" +
	"(?:docker|kubectl) .*$|^(?:curl|etcdctl|consul|cosign|helm|sha256sum|systemctl|useradd) .*$|" +
	"`(?:etcdctl|etcdutl|consul|helm|systemctl|--set|--wait)[^`]*`")

// TestReadmeNames checks that the flags and environment variables in the documents exist, and that their defaults are
// correct.
func TestReadmeNames(t *testing.T) {
	t.Parallel()
	text := harness.ReadFile(t, "../../README.md")
	for _, page := range []string{
		"backups", "guarantees", "helm", "operations", "operations-reference", "runbook", "systemd", "tutorial",
	} {
		text += harness.ReadFile(t, "../../docs/"+page+".md")
	}
	flags := harness.FlagsOf(t, "flags")
	known := slices.Collect(maps.Keys(flags))
	const flagName = `--([a-z][a-z-]*)`
	for _, command := range []string{
		"backup", "bench", "demo", "history", "ls", "members add", "members remove", "put", "recover", "restore", "verify",
		"undo", "watch", "token create", "etcd check", "connection",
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
	if reserve := fmt.Sprintf("`--disk-reserve` (default `%s`)", flags["disk-reserve"]); !strings.Contains(text, reserve) {
		t.Errorf("the documents do not contain %q", reserve)
	}
	for name, value := range map[string]string{
		"max-request-timeout": "1m0s",
		"max-value-bytes":     "1MiB",
		"catch-up-bytes":      "16MiB",
		"max-data-bytes":      "40% of the container's or machine's memory",
	} {
		if flags[name] != value {
			t.Errorf("the default of --%s is %s, but the documents describe it as %s", name, flags[name], value)
		}
	}
}

// The Procfile has three members of one cluster, with the ports in README.md.
func TestProcfile(t *testing.T) {
	procs := procfile(t)
	if len(procs) != 3 {
		t.Fatalf("the Procfile has %d members, want 3", len(procs))
	}
	for i, port := range []int{12380, 22380, 32380} {
		name := fmt.Sprintf("pontoon%d", i+1)
		want := fmt.Sprintf("--id %d --cluster http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379 "+
			"--port %d --listen-etcd 127.0.0.1:%d --data-dir pontoon-goreman-%[1]d", i+1, port, port+1)
		if got := strings.Join(procs[name], " "); got != want {
			t.Errorf("Procfile: %s has the arguments %s\nwant %s", name, got, want)
		}
		if !strings.Contains(harness.ReadFile(t, "../../README.md"), fmt.Sprint(port)) {
			t.Errorf("README.md does not mention port %d", port)
		}
	}
	info, err := os.Stat("../../start.sh")
	if err != nil || info.Mode()&0o111 == 0 {
		t.Errorf("start.sh, which the Procfile uses, is not executable: %v, %v", info, err)
	}
}
