package undocmd_test

import (
	"path/filepath"
	"testing"

	"pontoon/internal/testing/clitest"
)

func TestRestoreNamesSkippedTokens(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	file := clitest.OneWord(filepath.Join(t.TempDir(), "backup"))
	u.Succeed("put k v", "token create anonymous --write= --cluster --tokens", "token create web", "backup "+file)
	u.Succeed("token delete web")
	u.Run("restore --yes "+file, "not restored: anonymous: the name is in use\n"+
		"tokens NOT restored: web\n.*makes their old secrets valid again; if none has leaked, add --tokens")
}
