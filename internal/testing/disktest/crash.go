package disktest

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var (
	crashAll  = flag.Bool("crash.all", false, "create images after every system call instead of a sample (takes minutes)")
	crashSeed = flag.Uint64("crash.seed", 0, "seed for the choice of images; 0: random")
)

// CrashImages tests what a power loss may leave of a directory. It runs the test with the name life
// under strace, and replays its system calls on a model of a file system, which guarantees no more
// than it has to. After each call, or after a sample of them unless all is set, it creates
// directories as a crash at this moment could leave them, and calls broken with each of them. broken
// describes what is wrong, or returns "".
//
// life finds the path of the directory in PONTOON_CRASH_LIFE. To the file PONTOON_CRASH_PROMISES, it
// writes what must be true from then on, one promise per write. broken gets the latest one, which
// CrashImages also returns at the end, with the number of calls.
func CrashImages(
	t *testing.T, life string, all bool, broken func(dir string, promise []byte) string,
) (promise []byte, steps int) {
	t.Helper()
	parent := t.TempDir()
	lines := record(t, life, parent)
	all = all || *crashAll
	seed := cmp.Or(*crashSeed, rand.Uint64())
	t.Logf("-crash.seed=%d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	k := &disk{t: t, parent: parent, root: &inode{dir: true, names: map[string]*inode{}}, offsets: map[string]int64{}}
	dir := filepath.Join(t.TempDir(), "image")
	images, failed := 0, 0
	for _, line := range lines {
		if !k.step(line) {
			continue
		}
		steps++
		if !all && rng.IntN(4) != 0 {
			continue
		}
		ways := map[string]func(*inode) []diskOp{
			"nothing": keepNothing,
			"all":     keepAll,
			"names":   keepNames,
			"writes":  keepWrites,
		}
		for i := range 4 {
			ways[fmt.Sprint("some ", i)] = keepSome(rng)
		}
		if !all {
			maps.DeleteFunc(ways, func(string, func(*inode) []diskOp) bool { return rng.IntN(2) == 0 })
		}
		for _, way := range slices.Sorted(maps.Keys(ways)) {
			if err := errors.Join(os.RemoveAll(dir), k.root.image(dir, ways[way])); err != nil {
				t.Fatal(err)
			}
			images++
			if problem := broken(filepath.Join(dir, "new", "data"), k.promise); problem != "" {
				if failed++; failed < 20 {
					t.Errorf("after call %d (%.150s), with %s of the unsynced changes: %s", steps, line, way, problem)
				}
			}
		}
	}
	t.Logf("%d images after %d system calls", images, steps)
	// At the end, the model must have the same files as the disk.
	if err := errors.Join(os.RemoveAll(dir), k.root.image(dir, keepAll)); err != nil {
		t.Fatal(err)
	}
	sameFiles(t, filepath.Join(parent, "new"), filepath.Join(dir, "new"))
	return k.promise, steps
}

// inode is a file or directory of the model. Until it is synced, each pending operation may reach
// the disk or not, in any order, and a write may reach it in part, sector by sector.
type inode struct {
	dir     bool
	data    []byte            // on disk
	names   map[string]*inode // on disk
	pending []diskOp
}

// diskOp is a write, a new size (data is nil), or a change of names (from and to; either may be
// empty).
type diskOp struct {
	at       int64
	data     []byte
	grow     bool // fallocate: never reduces the size
	from, to string
	file     *inode
	other    *inode // the other directory of a rename between two: both change or neither
}

func (c diskOp) apply(dir bool, data []byte, names map[string]*inode) []byte {
	switch {
	case dir:
		if c.from != "" && names[c.from] == c.file {
			delete(names, c.from)
		}
		if c.to != "" {
			names[c.to] = c.file
		}
	case c.data != nil:
		if end := int(c.at) + len(c.data); end > len(data) {
			data = append(data, make([]byte, end-len(data))...)
		}
		copy(data[c.at:], c.data)
	case int64(len(data)) < c.at:
		data = append(data, make([]byte, c.at-int64(len(data)))...)
	case !c.grow:
		data = data[:c.at]
	}
	return data
}

func (n *inode) sync() {
	for _, c := range n.pending {
		n.data = c.apply(n.dir, n.data, n.names)
		if c.other != nil {
			c.other.pending = slices.DeleteFunc(c.other.pending, func(o diskOp) bool {
				half := o.other == n && o.file == c.file
				if half {
					o.apply(true, nil, c.other.names)
				}
				return half
			})
		}
	}
	n.pending = nil
}

// view returns what running processes see.
func (n *inode) view() (data []byte, names map[string]*inode) {
	data = slices.Clone(n.data)
	names = maps.Clone(n.names)
	for _, c := range n.pending {
		data = c.apply(n.dir, data, names)
	}
	return data, names
}

// image creates dir with what is on disk, plus the pending operations that keep selects.
func (n *inode) image(dir string, keep func(n *inode) []diskOp) error {
	names := maps.Clone(n.names)
	for _, c := range keep(n) {
		c.apply(true, nil, names)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for name, file := range names {
		path := filepath.Join(dir, name)
		if file.dir {
			if err := file.image(path, keep); err != nil {
				return err
			}
			continue
		}
		data := slices.Clone(file.data)
		for _, c := range keep(file) {
			data = c.apply(false, data, nil)
		}
		if err := os.WriteFile(path, data, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// Functions that select pending operations.
func keepNothing(*inode) []diskOp  { return nil }
func keepAll(n *inode) []diskOp    { return n.pending }
func keepNames(n *inode) []diskOp  { return n.only(true) }
func keepWrites(n *inode) []diskOp { return n.only(false) }

func (n *inode) only(dir bool) []diskOp {
	if n.dir == dir {
		return n.pending
	}
	return nil
}

// keepSome selects sectors, sizes and names at random, or a random number of operations from the
// start.
func keepSome(rng *rand.Rand) func(n *inode) []diskOp {
	half := rng.IntN(2) == 0
	prefix := rng.IntN(3) == 0
	moved := map[*inode]bool{}
	return func(n *inode) (kept []diskOp) {
		pending := n.pending
		if prefix {
			pending = pending[:rng.IntN(len(pending)+1)]
		}
		for _, c := range n.pending {
			if _, drawn := moved[c.file]; c.other != nil && !drawn {
				moved[c.file] = rng.IntN(2) == 0
			}
			if c.other != nil && moved[c.file] {
				kept = append(kept, c)
			}
		}
		for _, c := range pending {
			if c.other != nil {
				continue
			}
			if prefix {
				kept = append(kept, c)
				continue
			}
			for len(c.data) > 0 {
				size := min(len(c.data), 512-int(c.at%512))
				if !half || rng.IntN(2) == 0 {
					kept = append(kept, diskOp{at: c.at, data: c.data[:size]})
				}
				c.at = c.at + int64(size)
				c.data = c.data[size:]
			}
			if c.data == nil && rng.IntN(2) == 0 {
				kept = append(kept, c)
			}
		}
		return kept
	}
}

// disk replays a trace.
type disk struct {
	t       *testing.T
	parent  string // calls for paths elsewhere are ignored
	root    *inode
	offsets map[string]int64 // by file descriptor
	promise []byte           // the latest
}

func (k *disk) find(path string) (dir *inode, name string) {
	rel, err := filepath.Rel(k.parent, path)
	if err != nil || strings.HasPrefix(rel, "..") || rel == "." {
		return nil, ""
	}
	dir = k.root
	for {
		first, rest, more := strings.Cut(rel, "/")
		if !more {
			return dir, first
		}
		_, names := dir.view()
		if dir = names[first]; dir == nil {
			k.t.Fatalf("the trace contains %s, whose directory does not exist in the model", path)
		}
		rel = rest
	}
}

func (k *disk) inode(path string) *inode {
	if path == k.parent {
		return k.root
	}
	dir, name := k.find(path)
	if dir == nil {
		return nil
	}
	_, names := dir.view()
	return names[name]
}

var (
	traceCall = regexp.MustCompile(`^\d+ +(\w+)\((.*)\) += (-?\d+)`)
	traceFD   = regexp.MustCompile(`^(\d+)<([^>]*)>$`)
)

func unhex(s string) string {
	out, err := strconv.Unquote(`"` + strings.Trim(s, `"`) + `"`)
	if err != nil {
		return s
	}
	return out
}

// step replays one system call, and reports whether it has changed anything.
func (k *disk) step(line string) bool {
	m := traceCall.FindStringSubmatch(line)
	if m == nil || strings.HasPrefix(m[3], "-") {
		return false
	}
	call := m[1]
	args := strings.Split(m[2], ", ") // strings are in hexadecimal, so they contain no comma
	result, err := strconv.ParseInt(m[3], 10, 64)
	if err != nil {
		k.t.Fatal(err)
	}
	var fd, path string
	if g := traceFD.FindStringSubmatch(args[0]); g != nil {
		fd = g[1]
		path = unhex(g[2])
	}
	number := func(i int) int64 {
		n, err := strconv.ParseInt(args[i], 0, 64)
		if err != nil {
			k.t.Fatalf("%v in %.200s", err, line)
		}
		return n
	}
	at := func(i int) string { // a path, absolute or relative to the preceding directory
		p := unhex(args[i])
		if _, below, ok := strings.Cut(args[max(i-1, 0)], "<"); ok && !filepath.IsAbs(p) {
			p = filepath.Join(unhex(strings.TrimSuffix(below, ">")), p)
		}
		return p
	}
	rename := func(from, to string) bool {
		a, old := k.find(from)
		b, name := k.find(to)
		if a == nil || b == nil {
			return false
		}
		file := k.inode(from)
		if a == b {
			a.pending = append(a.pending, diskOp{from: old, to: name, file: file})
			return true
		}
		a.pending = append(a.pending, diskOp{from: old, file: file, other: b})
		b.pending = append(b.pending, diskOp{from: "", to: name, file: file, other: a})
		return true
	}
	switch call {
	case "openat":
		p := at(1)
		dir, name := k.find(p)
		k.offsets[m[3]] = 0
		if dir == nil {
			return false
		}
		file := k.inode(p)
		if file == nil && strings.Contains(args[2], "O_CREAT") {
			file = &inode{}
			dir.pending = append(dir.pending, diskOp{to: name, file: file})
			return true
		}
		if file != nil && strings.Contains(args[2], "O_TRUNC") {
			file.pending = append(file.pending, diskOp{at: 0})
			return true
		}
	case "mkdirat":
		if dir, name := k.find(at(1)); dir != nil {
			dir.pending = append(dir.pending, diskOp{to: name, file: &inode{dir: true, names: map[string]*inode{}}})
			return true
		}
	case "lseek":
		k.offsets[fd] = result
	case "write", "pwrite64":
		data := []byte(unhex(args[1]))[:result]
		if path == filepath.Join(k.parent, "promises") {
			k.promise = data
			return true
		}
		file := k.inode(path)
		if file == nil {
			return false
		}
		offset := k.offsets[fd]
		if call == "pwrite64" {
			offset = number(3)
		} else {
			k.offsets[fd] += result
		}
		file.pending = append(file.pending, diskOp{at: offset, data: data})
		return true
	case "ftruncate", "fallocate":
		if file := k.inode(path); file != nil {
			if call == "ftruncate" {
				file.pending = append(file.pending, diskOp{at: number(1)})
			} else if args[1] == "0" {
				file.pending = append(file.pending, diskOp{at: number(2) + number(3), grow: true})
			} else {
				return false // keeps the size
			}
			return true
		}
	case "fsync", "fdatasync":
		if file := k.inode(path); file != nil {
			file.sync()
			return true
		}
	case "renameat", "renameat2":
		return rename(at(1), at(3))
	case "rename":
		return rename(at(0), at(1))
	case "unlinkat", "unlink", "rmdir":
		p := at(0)
		if call == "unlinkat" {
			p = at(1)
		}
		if dir, name := k.find(p); dir != nil {
			dir.pending = append(dir.pending, diskOp{from: name, file: k.inode(p)})
			return true
		}
	case "copy_file_range", "sendfile", "writev", "pwritev", "link", "linkat", "truncate":
		modeled := path != "" && k.inode(path) != nil
		if modeled || strings.Contains(line, "promises") {
			k.t.Fatalf("the model does not support %.200s", line)
		}
	}
	return false
}

// record runs a test under strace, and returns the complete lines of the trace.
func record(t *testing.T, life, parent string) []string {
	t.Helper()
	out := filepath.Join(t.TempDir(), "trace")
	calls := []string{
		"openat", "mkdirat", "lseek", "write", "pwrite64", "writev", "pwritev", "ftruncate", "truncate", "fallocate",
		"fsync", "fdatasync", "rename", "renameat", "renameat2", "unlink", "unlinkat", "rmdir", "link", "linkat",
		"copy_file_range", "sendfile",
	}
	cmd := exec.Command("strace", "-f", "-y", "-xx", "-s", "1000000", "-o", out, "-e", "trace="+strings.Join(calls, ","),
		os.Args[0], "-test.run=^"+life+"$", "-test.v")
	// The path ends with a slash, as an operator may write it, and its directories do not exist yet.
	cmd.Env = append(os.Environ(),
		"PONTOON_CRASH_LIFE="+parent+"/new/data/", "PONTOON_CRASH_PROMISES="+filepath.Join(parent, "promises"))
	if output, err := cmd.CombinedOutput(); errors.Is(err, exec.ErrNotFound) || bytes.Contains(output, []byte("ptrace")) {
		t.Skipf("cannot record system calls, because strace does not work here: %v %s", err, output)
	} else if err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	f, err := os.Open(out)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var lines []string
	begun := map[string]string{} // by thread: the start of a call that another thread interrupted
	for s := bufio.NewReader(f); ; {
		line, err := s.ReadString('\n')
		if err != nil {
			return lines
		}
		line = strings.TrimSuffix(line, "\n")
		thread, rest, _ := strings.Cut(line, " ")
		if head, ok := strings.CutSuffix(line, " <unfinished ...>"); ok {
			begun[thread] = head
			continue
		}
		if _, tail, ok := strings.Cut(rest, " resumed>"); ok {
			line = begun[thread] + strings.TrimPrefix(tail, " ")
		}
		lines = append(lines, line)
	}
}
func sameFiles(t *testing.T, a, b string) {
	t.Helper()
	list := func(dir string) map[string]string {
		files := map[string]string{}
		if err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
			if err != nil || e.IsDir() {
				return err
			}
			rel, _ := filepath.Rel(dir, path)
			data, err := os.ReadFile(path)
			files[rel] = string(data)
			return err
		}); err != nil {
			t.Fatal(err)
		}
		return files
	}
	x, y := list(a), list(b)
	for name := range x {
		if x[name] != y[name] {
			t.Errorf("%s in the model differs from the disk (%d and %d bytes)", name, len(y[name]), len(x[name]))
		}
	}
	if len(x) != len(y) {
		t.Errorf("the model contains %v, but the disk %v", slices.Sorted(maps.Keys(y)), slices.Sorted(maps.Keys(x)))
	}
}
