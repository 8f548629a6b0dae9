//go:build long

package undocmd_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pontoon/internal/testing/clitest"
)

// No command overwrites a value that the user has not agreed to lose.
func TestConfirmations(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "backup")
	u := newUser(t)
	run, do := u.RunWith, u.Run
	for i := range 256 {
		do(fmt.Sprintf("put many/%d x", i), "<nil>")
	}
	run(strings.NewReader(strings.Repeat("\x01", 1<<20)), "put a", "<nil>")
	do("backup "+file, "<nil>")
	do("del a", "<nil>")
	do("restore "+file+" --prefix a --yes", "1 key is back")
	do("restore "+file+" --tokens", "has no tokens")
	do("put a old", "<nil>")
	do("put lock me --ttl 1h", "<nil>")
	do("backup "+file, "258 keys at revision 262")
	do("del lock", "<nil>")
	do("del --prefix many/", "<nil>")
	do("undo --match * --to 1h", "reaches back to the empty store at revision 1, .*pontoon restore")
	do("restore "+file+" --prefix many/ --prefix lock --yes", "create +256 keys.*skip +1 key .*: lock.*256 keys are back")
	do("restore "+file+" --prefix many/ --yes", "nothing to restore")
	do("undo many/ --revision 262", "nothing to undo")

	// The whole restore is last, because it discards the history.
	for _, command := range []string{"undo a --revision 262 --overwrite", "restore " + file + " --match a --overwrite", "restore " + file} {
		do("put a new", "<nil>")
		run(os.Stdin, command, "overwrite  1 key  a\n.*add --yes")
		do(command+" --dry-run --yes", "overwrite  1 key\n +a\n.*<nil>")
		for _, no := range []string{"", "n", "yy"} {
			run(clitest.Answer(func() {}, no), command, "not confirmed")
		}
		do("get a", "^new <nil>")
		run(clitest.Answer(func() { do("put a newer --ttl 1h", "<nil>") }, "y"), command, "a key has changed since the plan")
		do("get a", "^newer <nil>")
		do("put a new", "<nil>")
		run(clitest.Answer(func() { do("put other x", "<nil>") }, "y"), command, "<nil>")
		do("get a", "^old <nil>")
	}
	for _, prefix := range []string{"a", "lock", "many/", "other"} {
		do("del --prefix "+prefix, "<nil>")
	}
	do("backup "+file, "has no keys")
	run(clitest.Answer(func() {}, "n"), "restore "+file, "try pontoon undo.*not confirmed")
	run(os.Stdin, "restore "+file, "discards the history.*add --yes")
	run(os.Stdin, "restore "+file+" --yes", "258 keys restored")
}
