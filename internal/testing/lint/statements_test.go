package lint

import (
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strings"
)

// This file has the rules that keep statements plain. They look only at the syntax. No established linter has them:
// gocritic's initClause, the closest one, accepts every assignment in an if header.

// forEach calls visit for each node of type T, except in files named *_test.go.
func forEach[T ast.Node](p *lintPackage, visit func(T)) {
	for _, f := range p.files {
		if strings.HasSuffix(f.path, "_test.go") {
			continue
		}
		for node := range ast.Preorder(f.File) {
			if node, ok := node.(T); ok {
				visit(node)
			}
		}
	}
}

// lintIfHeaders allows a statement in an if header only if the condition tests a variable that it sets. It may also set
// a field that the condition does not test, as in "if x.f, err = call(); err != nil".
func lintIfHeaders(p *lintPackage, report lintReport) {
	forEach(p, func(stmt *ast.IfStmt) {
		if stmt.Init == nil {
			return
		}
		if counter, ok := stmt.Init.(*ast.IncDecStmt); ok && conditionsRead(stmt, counter.X) {
			return // such as "if n++; n > limit"
		}

		var tested []ast.Expr
		if assignment, ok := stmt.Init.(*ast.AssignStmt); ok {
			for _, target := range assignment.Lhs {
				if conditionsRead(stmt, target) {
					tested = append(tested, target)
				}
			}
		}
		switch {
		case len(tested) == 0:
			report(stmt.Pos(), "the if header assigns nothing that the condition tests: move it to its own line")
		case slices.ContainsFunc(tested, isFieldOrElement):
			report(stmt.Pos(), "the if header assigns a field or an element: move it to its own line")
		}
	})
}

func isFieldOrElement(target ast.Expr) bool {
	_, isVariable := target.(*ast.Ident)
	return !isVariable
}

// conditionsRead reports whether target occurs in the condition of stmt, or in that of an "else if" after it.
func conditionsRead(stmt *ast.IfStmt, target ast.Expr) bool {
	for node := range ast.Preorder(stmt.Cond) {
		if expr, ok := node.(ast.Expr); ok && types.ExprString(expr) == types.ExprString(target) {
			return true
		}
	}
	next, ok := stmt.Else.(*ast.IfStmt)
	return ok && conditionsRead(next, target)
}

func lintAssignments(p *lintPackage, report lintReport) {
	forEach(p, func(stmt *ast.AssignStmt) {
		if len(stmt.Rhs) >= 3 {
			report(stmt.Pos(), "%d values in one assignment: write one per line", len(stmt.Rhs))
		}
	})
}

func lintLiterals(p *lintPackage, report lintReport) {
	line := func(pos token.Pos) int { return p.fset.Position(pos).Line }
	forEach(p, func(literal *ast.CompositeLit) {
		if line(literal.Lbrace) == line(literal.Rbrace) {
			return
		}
		for i := 1; i < len(literal.Elts); i++ {
			field, keyed := literal.Elts[i].(*ast.KeyValueExpr)
			if keyed && line(field.Pos()) == line(literal.Elts[i-1].Pos()) {
				report(field.Pos(), "several fields on one line of a literal that spans lines: write one per line")
				return
			}
		}
	})
}

func lintConditions(p *lintPackage, report lintReport) {
	isAnd := func(operand ast.Expr) bool {
		expr, ok := operand.(*ast.BinaryExpr)
		return ok && expr.Op == token.LAND
	}
	forEach(p, func(expr *ast.BinaryExpr) {
		if expr.Op == token.LOR && (isAnd(expr.X) || isAnd(expr.Y)) {
			report(expr.OpPos, "&& and || without parentheses: name the parts of the condition, or add parentheses")
		}
	})
}

// errorName matches expressions such as err, stopErr and ctx.Err().
var errorName = regexp.MustCompile(`(?i)^err|err(\(\))?$`)

// lintCmpOr finds calls of cmp.Or that choose among errors. It has no types, so it recognizes an error only by its name,
// or because a function declaration returns it as its only result.
func lintCmpOr(p *lintPackage, report lintReport) {
	isCmpOr := func(call *ast.CallExpr) bool { return types.ExprString(call.Fun) == "cmp.Or" }
	namesError := func(arg ast.Expr) bool { return errorName.MatchString(types.ExprString(arg)) }

	returnedAsError := map[ast.Expr]bool{}
	forEach(p, func(function *ast.FuncDecl) {
		results := function.Type.Results
		if results.NumFields() != 1 || types.ExprString(results.List[0].Type) != "error" {
			return
		}
		ast.Inspect(function, func(node ast.Node) bool {
			if stmt, ok := node.(*ast.ReturnStmt); ok && len(stmt.Results) == 1 {
				returnedAsError[stmt.Results[0]] = true
			}
			_, isNested := node.(*ast.FuncLit)
			return !isNested
		})
	})
	forEach(p, func(call *ast.CallExpr) {
		if isCmpOr(call) && (returnedAsError[call] || slices.ContainsFunc(call.Args, namesError)) {
			report(call.Pos(), "cmp.Or on errors: check each with if err != nil, or use errors.Join")
		}
	})
}
