//go:build long

package undocmd_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"pontoon/internal/testing/clitest"
)

// newLargeMistake returns a user who has deleted more than fits in a transaction at revision 8, and has created a key
// at revision 9. It also returns the directory for temporary files.
func newLargeMistake(t *testing.T) (clitest.User, string) {
	u := newUser(t)
	for i := range 6 {
		u.RunWith(strings.NewReader(strings.Repeat("x", 1<<20)), fmt.Sprint("put large/", i), "<nil>")
	}
	u.Succeed("del --prefix large/", "put large/wrong 1")
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	t.Setenv("TMP", dir) // for Windows
	return u, dir
}

const undoLargeMistake = "undo --change 8-9 --prefix large/"

// failingAfter returns a user whose member accepts only the first n POST requests.
func failingAfter(u clitest.User, n int64) clitest.User {
	member, err := url.Parse(u.Endpoint)
	if err != nil {
		u.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(member)
	var posts atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && posts.Add(1) > n {
			w.WriteHeader(http.StatusInsufficientStorage)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	u.Cleanup(server.Close)
	return userAt(u.T, server.URL)
}

// filesIn returns the entries of a directory, which must have exactly want of them.
func filesIn(t *testing.T, dir string, want int) []os.DirEntry {
	t.Helper()
	files, err := os.ReadDir(dir)
	if err != nil || len(files) != want {
		t.Fatalf("files %v, %v; want %d", files, err, want)
	}
	return files
}

func TestFinishLargeUndo(t *testing.T) {
	u, dir := newLargeMistake(t)
	failingAfter(u, 2).Run(undoLargeMistake+" --yes",
		`finish with: pontoon restore \S+ --match '\*' --endpoints.*stopped after at least 2 keys`)
	file := filepath.Join(dir, filesIn(t, dir, 1)[0].Name())
	if info, err := os.Stat(file); err != nil || (info.Mode().Perm() != 0o600 && runtime.GOOS != "windows") {
		t.Errorf("the file is not private: %v, %v", info, err)
	}

	u.Succeed("history --erase --yes", "put large/unrelated 1")
	u.Run("restore "+file+" --match * --delete --yes", "only the keys of one undo")
	u.Run("restore "+file+" --yes", "only the keys of one undo")
	u.Run("restore "+file+" --match * --yes", "5 keys are back")
	u.Run("ls", "^(large/.\n){6}large/unrelated\n <nil>")
	filesIn(t, dir, 0)
}

func TestLargeUndoKeepsNewerValue(t *testing.T) {
	u, dir := newLargeMistake(t)
	u.RunWith(clitest.Answer(func() { u.Succeed("put large/2 newer") }, "y"), undoLargeMistake, "applied, except for 1 key")
	u.Run("get large/2", "^newer <nil>")
	u.Run("ls", "^(large/.\n){6} <nil>")
	filesIn(t, dir, 1)
}

func TestLargeUndoNeedsItsFile(t *testing.T) {
	u, dir := newLargeMistake(t)
	if err := os.Remove(dir); err != nil {
		t.Fatal(err)
	}
	u.Run(undoLargeMistake+" --yes", "Nothing was changed.*TMPDIR")
	u.Run("ls", "^large/wrong\n <nil>")

	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	u.Run(undoLargeMistake+" --yes", "6 keys are back, and 1 key was deleted.*--change 10-16 --prefix large/ .*other clients")
	filesIn(t, dir, 0)
}
