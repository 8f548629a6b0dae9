package storage

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestAdviceForFullDisk(t *testing.T) {
	for _, cause := range []error{
		damaged("the log cannot be opened: %w", syscall.ENOSPC),
		dataDirError("/data", syscall.EDQUOT),
		new(Store).writeFailed(syscall.ENOSPC),
	} {
		text := AddNoRoomHint(cause).Error()
		if strings.Count(text, "free some space") != 1 || strings.Contains(text, "--replace") {
			t.Errorf("the error is %q, want only the advice to free some space", text)
		}
	}
	for _, other := range []error{nil, fmt.Errorf("write: %w", syscall.EIO)} {
		if got := AddNoRoomHint(other); got != other {
			t.Errorf("the error is %v, want %v", got, other)
		}
	}
}

func TestStartUsesSpareFile(t *testing.T) {
	d, _ := newTestDir(t, t.TempDir())
	must(t, second(d.NextIncarnation(0)))
	d.mustClose(t)
	spare := filepath.Join(d.Dir, spareFile)
	info, err := os.Stat(spare)
	must(t, err)
	if info.Size() != spareBytes {
		t.Errorf("the spare file has %d bytes, want %d", info.Size(), spareBytes)
	}

	openTestDir(t, d.Dir)
	if present(spare) {
		t.Error("the spare file exists after Open, want its space to be free")
	}
}
