package host

import (
	"io/fs"
	"syscall"
	"testing"
)

func TestIsDenied(t *testing.T) {
	for cause, want := range map[syscall.Errno]bool{syscall.EACCES: true, syscall.EROFS: true, syscall.EMFILE: false} {
		if got := IsDenied(&fs.PathError{Err: cause}); got != want {
			t.Errorf("IsDenied(%v) = %t, want %t", cause, got, want)
		}
	}
}
