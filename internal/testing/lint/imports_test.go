package lint

import (
	"go/ast"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const (
	module = "pontoon"
	kvDir  = "internal/data/kv"
)

// groups lists the directories in internal/ from top to bottom. A group imports only itself and the groups below it.
var groups = []string{"testing", "cli", "frontend", "replication", "data", "base"}

// stateMachine lists the packages of the replicated state from top to bottom. They must be deterministic.
var stateMachine = []string{kvDir, "internal/data/history", "internal/data/record", "internal/data/codec"}

// importRules apply to all files except tests. from is a directory. to is a directory too if it belongs to this module,
// and otherwise an import path.
var importRules = []struct {
	rule   string
	broken func(from, to string) bool
}{
	{"a group imports only the groups below it", func(from, to string) bool {
		return group(to) >= 0 && group(to) < group(from)
	}},
	{"only tests import the test helpers", func(from, to string) bool {
		helpers := []string{"internal/testing", "pontoontest", "tests"}
		return within(to, helpers...) && !within(from, helpers...)
	}},
	{"the state machine is deterministic, so it does no I/O and uses no random numbers", func(from, to string) bool {
		return within(from, stateMachine...) && within(to, "os", "net", "math/rand", "crypto/rand", "hash/maphash")
	}},
	{"a package of the state machine imports only its lower layers", func(from, to string) bool {
		layer := slices.Index(stateMachine, from)
		return layer >= 0 && within(to, "internal") && !within(to, stateMachine[layer+1:]...)
	}},
	{"flags stop at the root: in replication, only join depends on them", func(from, to string) bool {
		return to == "internal/base/config" && within(from, "internal/replication") && from != "internal/replication/join"
	}},
	{"watches need only the history", func(from, to string) bool {
		return from == "internal/data/watch" && to == kvDir
	}},
	{"the two APIs do not import each other; package frontend has what they share", func(from, to string) bool {
		apis := []string{"internal/frontend/httpapi", "internal/frontend/etcdapi"}
		return within(from, apis...) && within(to, apis...)
	}},
	{"httpapi contains only HTTP, so only the root package needs it", func(from, to string) bool {
		reportedAbove := from == "internal/frontend/etcdapi"
		return to == "internal/frontend/httpapi" && from != "." && !reportedAbove
	}},
	{"data, file formats and errors are independent of HTTP", func(from, to string) bool {
		return within(to, "net/http") && within(from, "internal/data", "internal/base/strictjson", "internal/base/errs")
	}},
	{"only etcd's API uses gRPC", func(from, to string) bool {
		return within(to, "google.golang.org/grpc") && !within(from, "internal/frontend/etcdapi", "tests")
	}},
	{"package rpcconn sees only frames and budgets, so it needs neither gRPC nor etcd", func(from, to string) bool {
		return from == "internal/frontend/rpcconn" && within(to, "google.golang.org", "go.etcd.io", "internal/frontend/etcdapi")
	}},
	{"package api is below all groups, because the lowest one imports it", func(from, to string) bool {
		return from == "api" && group(to) >= 0
	}},
	{"the Go client adds no dependencies to other programs, except x/text and the JSON library", func(from, to string) bool {
		client := []string{
			"client", "api", "internal/base/secret", "internal/base/shell", "internal/base/textfile",
			"golang.org/x/text", "github.com/go-json-experiment/json",
		}
		first, _, _ := strings.Cut(to, "/")
		return within(from, client...) && !within(to, client...) && (first == "internal" || strings.Contains(first, "."))
	}},
}

// within reports whether path is one of dirs, or below one.
func within(path string, dirs ...string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(path+"/", dir+"/") })
}

// group returns the position of a directory's group in groups, or -1 if it is not in a group.
func group(dir string) int {
	return slices.IndexFunc(groups, func(g string) bool { return within(dir, "internal/"+g) })
}

func lintImports(p *lintPackage, report lintReport) {
	if within(p.dir, "internal") && group(p.dir) < 0 {
		report(p.files[0].Package, "%s is not in one of the groups %v", p.dir, groups)
	}
	for _, f := range p.files {
		for _, spec := range f.Imports {
			to, _ := strconv.Unquote(spec.Path.Value)
			if spec.Name != nil && spec.Name.Name == "." {
				report(spec.Pos(), "dot import of %s, which other rules cannot check", to)
			}
			for _, r := range importRules {
				if !strings.HasSuffix(f.path, "_test.go") && r.broken(p.dir, strings.TrimPrefix(to, module+"/")) {
					report(spec.Pos(), "imports %s, but %s", to, r.rule)
				}
			}
		}
	}
}

func lintRawNode(p *lintPackage, report lintReport) {
	for _, f := range p.files {
		if f.test || f.path == "raft.go" {
			continue
		}
		f.mentions("go.etcd.io/raft/v3", []string{"NewRawNode", "StartNode", "RestartNode"}, func(sel *ast.SelectorExpr) {
			report(sel.Pos(), "raft.%s outside raft.go", sel.Sel.Name)
		})
	}
}

// A package that uses kv.State does not compile its own copy of the B-trees.
func TestTreesAreCompiledOnce(t *testing.T) {
	t.Chdir(root)
	for dir, want := range map[string]bool{kvDir: true, "internal/data/replica": false} {
		archive, err := exec.Command("go", "list", "-export", "-f", "{{.Export}}", "./"+dir).Output()
		if err != nil {
			t.Fatal(err)
		}
		compiled := read(t, strings.TrimSpace(string(archive)))
		if got := strings.Contains(compiled, "tidwall/btree.(*"); got != want {
			t.Errorf("%s contains B-tree methods: %v, want %v; see %s/trees.go", dir, got, want, kvDir)
		}
	}
}
