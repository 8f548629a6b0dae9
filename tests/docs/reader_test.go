//go:build long

package docs

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// developmentMember is the address of the single member that the guide starts.
const developmentMember = "127.0.0.1:9121"

// reader follows pages of the manual in a shell, with a development member. The pages show only what a person would
// type. The tests supply the rest: other terminals, the programs that the commands run, and the time that passes.
type reader struct {
	*docShell
	member  *harness.Process
	dir     string
	env     []string
	changes []string      // pairs of a text on the pages and its replacement
	unread  []readmeBlock // the blocks that have not been run
}

// newReader starts a member and a shell. The test fails unless it runs every shell block of the pages.
func newReader(t *testing.T, pages ...string) *reader {
	r := &reader{member: harness.StartCluster(t, 1).Procs[1], dir: t.TempDir()}
	address := harness.Address(r.member.URL)
	r.replace(developmentMember, address)
	for _, page := range pages {
		r.unread = append(r.unread, readmeBlocks(t, harness.ReadFile(t, "../../docs/"+page+".md"))...)
	}
	r.unread = slices.DeleteFunc(r.unread, func(b readmeBlock) bool { return b.notRun != "" })
	t.Cleanup(func() {
		if len(r.unread) > 0 && !t.Failed() {
			t.Errorf("the test does not run these blocks: %v", r.unread)
		}
	})

	path := r.dir + ":" + filepath.Dir(pontoontest.Binary(t)) + ":" + os.Getenv("PATH")
	r.env = []string{"PATH=" + path, "PONTOON_ENDPOINTS=" + address}
	r.docShell = newDocShell(t, r.dir)
	r.run("export '" + strings.Join(r.env, "' '") + "'")
	return r
}

// replace changes a text in all blocks that are run later.
func (r *reader) replace(old, replacement string) {
	r.changes = append([]string{old, replacement}, r.changes...)
}

// take returns the first unread block that contains a text.
func (r *reader) take(text string) string {
	r.T.Helper()
	i := slices.IndexFunc(r.unread, func(b readmeBlock) bool { return strings.Contains(b.text, text) })
	if i < 0 {
		r.T.Fatalf("no unread code block contains %q", text)
	}
	block := r.unread[i].text
	r.unread = slices.Delete(r.unread, i, i+1)
	return strings.NewReplacer(r.changes...).Replace(block)
}

// follow runs the blocks that contain these texts, and checks their output. It returns the output of the last block.
func (r *reader) follow(texts ...string) (output string) {
	r.T.Helper()
	for _, text := range texts {
		output = ""
		for _, step := range docSteps(r.T, "```sh\n"+r.take(text)+"```", 1) {
			got, want := r.run(step.command), strings.Join(step.output, "\n")
			if !readmeMatches(got, want) {
				r.T.Fatalf("%s\nprints %q\nwant   %q", step.command, got, want)
			}
			output += got + "\n"
		}
	}
	return output
}

// followAll runs all unread blocks.
func (r *reader) followAll() {
	r.T.Helper()
	for len(r.unread) > 0 {
		r.follow("")
	}
}

// await repeats each step of a block until it prints what the block shows, because another terminal is still working.
func (r *reader) await(block string) {
	r.T.Helper()
	for _, step := range docSteps(r.T, "```sh\n"+strings.TrimSpace(block)+"\n```", 1) {
		want := strings.Join(step.output, "\n")
		poll.Until(r.T, step.command+" to print "+want, func() bool { return readmeMatches(r.run(step.command), want) })
	}
}

// start runs the block that contains a text in another terminal. The block must consist of one command.
func (r *reader) start(text string) *harness.Process {
	r.T.Helper()
	return harness.Run(r.T, harness.Command(r.dir, r.env, "sh", "-c", "exec "+r.take(text)))
}

// addProgram creates a shell script in the working directory, which is also in the PATH.
func (r *reader) addProgram(name, script string) {
	r.T.Helper()
	harness.Must(r.T, os.WriteFile(filepath.Join(r.dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700))
}

// codeBlock returns the first block of a page in a language.
func codeBlock(t *testing.T, page, language string) string {
	return harness.Submatches("(?s)```"+language+"\n(.*?)```", harness.ReadFile(t, "../../docs/"+page+".md"))[0]
}

// sectionText returns the text between a heading of a page and the next heading.
func sectionText(t *testing.T, page, heading string) string {
	t.Helper()
	_, text, found := strings.Cut(harness.ReadFile(t, "../../docs/"+page+".md"), "# "+heading+"\n")
	if !found {
		t.Fatalf("docs/%s.md has no heading %q", page, heading)
	}
	text, _, _ = strings.Cut(text, "\n##")
	return text
}
