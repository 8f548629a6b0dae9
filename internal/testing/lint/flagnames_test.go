package lint

import (
	"go/ast"
	"regexp"
	"slices"
	"strconv"

	"pontoon/internal/base/config"
	"pontoon/internal/base/flagname"
)

// flagInText matches a flag, and captures its name.
var flagInText = regexp.MustCompile(`(?:^|[\s(])--([a-z][a-z-]*)`)

// memberFlags contains the flags in the help of a member.
var memberFlags = regexp.MustCompile(`--[a-z][a-z-]*`).FindAllString(config.FlagsHelp(), -1)

func isMemberFlag(name string) bool { return slices.Contains(memberFlags, "--"+name) }

// writesForOperator reports whether the messages of a package may end up in a member's log, status or exit message.
// Responses to clients always name Pontoon's flags, and most commands name only their own.
func writesForOperator(dir string) bool {
	if within(dir, "internal/frontend/httpapi", "internal/frontend/etcdapi", "internal/base/errs") {
		return false
	}
	return dir == "." ||
		within(dir, "internal/base", "internal/data", "internal/replication", "internal/frontend", "internal/cli/dryrun")
}

// lintFlagNames reports flags in strings that have another name with etcd's settings, and typos in calls of Flag.
func lintFlagNames(p *lintPackage, report lintReport) {
	for _, f := range p.files {
		if f.test || !writesForOperator(p.dir) {
			continue
		}
		isExcused := func(n ast.Node) bool { return p.excuse(f, n.Pos(), "own flags") != "" }
		ast.PreorderStack(f.File, nil, func(n ast.Node, parents []ast.Node) bool {
			literal, ok := n.(*ast.BasicLit)
			if !ok {
				return true
			}
			parent := parents[len(parents)-1]
			if _, isTag := parent.(*ast.Field); isTag { // such as the help of a metric
				return true
			}
			text, err := strconv.Unquote(literal.Value)
			if err != nil { // a number
				return true
			}
			if isFlagCall(parent) && !isMemberFlag(text) {
				report(n.Pos(), "unknown flag %q", text)
			}
			name := firstRenamedFlag(text)
			if name != "" && !isExcused(n) && !slices.ContainsFunc(parents, isExcused) {
				report(n.Pos(), "--%s is %s with etcd's settings: use Flag(%[1]q) or, if the text never reaches "+
					"the operator of such a member, add \"// own flags: REASON\" above", name, flagname.Etcd.Flag(name))
			}
			return true
		})
	}
}

func isFlagCall(n ast.Node) bool {
	call, ok := n.(*ast.CallExpr)
	if !ok {
		return false
	}
	method, ok := call.Fun.(*ast.SelectorExpr)
	return ok && method.Sel.Name == "Flag"
}

// firstRenamedFlag returns the name of the first flag in text that has another name with etcd's settings, or "".
func firstRenamedFlag(text string) string {
	for _, match := range flagInText.FindAllStringSubmatch(text, -1) {
		name := match[1]
		isRefused := name == "secret-file" || name == "insecure" // etcd's settings exclude them under any name
		if isMemberFlag(name) && !isRefused && flagname.Etcd.Flag(name) != "--"+name {
			return name
		}
	}
	return ""
}
