//go:build long

package cli

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pontoon/pontoontest"
)

// A command that cannot reach the cluster reports the first error early, while it keeps trying.
func TestUnreachableClusterIsReported(t *testing.T) {
	t.Parallel()
	code, _, stderr := runCommand(t, "get", "a", "--endpoints", "127.0.0.1:1", "--timeout", "2500ms")
	first, last, _ := strings.Cut(stderr, "\n")
	if code != 1 || !strings.Contains(first, "refused; trying again") ||
		!strings.Contains(last, "check that the members are running") || strings.Count(last, "\n") != 1 {
		t.Errorf("exit code %d\n%s", code, stderr)
	}
}

// answer is a user who answers a question after something else has happened.
type answer struct {
	meanwhile func()
	text      string
}

func (a answer) Read(b []byte) (int, error) {
	a.meanwhile()
	return copy(b, a.text+"\n"), io.EOF
}

// No command overwrites a value that the user has not agreed to lose.
func TestConfirmations(t *testing.T) {
	t.Parallel()
	member := pontoontest.Start(t, pontoontest.WithMembers(1)).Members[0]
	file := filepath.Join(t.TempDir(), "backup")
	run := func(in io.Reader, args, want string) {
		t.Helper()
		var out strings.Builder
		root := commands("", &out)
		root.SetArgs(append(strings.Fields(args), "--endpoints", member.URL))
		root.SetErr(&out)
		root.SetIn(in)
		err := root.ExecuteContext(t.Context())
		if got := fmt.Sprint(&out, " ", err); !regexp.MustCompile("(?s)" + want).MatchString(got) {
			t.Fatalf("%s: %s\nwant %s", args, got, want)
		}
	}
	do := func(args, want string) { t.Helper(); run(nil, args, want) }
	for i := range 2 * maxBatchKeys {
		do(fmt.Sprintf("put many/%d x", i), "<nil>")
	}
	run(strings.NewReader(strings.Repeat("\x01", 1<<20)), "put a", "<nil>")
	do("backup "+file, "<nil>")
	do("del a", "<nil>")
	do("restore "+file+" --prefix a --yes", "1 keys restored")
	do("restore "+file+" --tokens", "has no tokens")
	do("put a old", "<nil>")
	do("put lock me --ttl 1h", "<nil>")
	do("backup "+file, "258 keys at revision 262")
	do("del lock", "<nil>")
	do("del --prefix many/", "<nil>")
	do("undo --match * --to 1h", "reaches back to revision 1, .*pontoon restore")
	do("restore "+file+" --prefix many/ --prefix lock --yes", "skip +lock.*create +and 236 more.*256 keys restored")
	do("restore "+file+" --prefix many/ --yes", "nothing to restore")
	do("undo many/ --revision 262", "nothing to undo")

	// The whole restore is last, because it discards the history.
	for _, command := range []string{"undo a --revision 262 --overwrite", "restore " + file + " --match a", "restore " + file} {
		do("put a new", "<nil>")
		run(os.Stdin, command, "overwrite  a\n.*add --yes")
		do(command+" --dry-run --yes", "1 to overwrite.*<nil>")
		for _, no := range []string{"", "n", "yy"} {
			run(answer{func() {}, no}, command, "not confirmed")
		}
		do("get a", "^new <nil>")
		run(answer{func() { do("put a newer", "<nil>") }, "y"}, command, "a key has changed since the plan")
		do("get a", "^newer <nil>")
		run(answer{func() { do("put other x", "<nil>") }, "y"}, command, "<nil>")
		do("get a", "^old <nil>")
	}
	for _, prefix := range []string{"a", "lock", "many/", "other"} {
		do("del --prefix "+prefix, "<nil>")
	}
	do("backup "+file, "has no keys")
	run(answer{func() {}, "n"}, "restore "+file, "try pontoon undo.*not confirmed")
	run(os.Stdin, "restore "+file, "258 keys restored")
}
