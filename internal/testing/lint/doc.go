// Package lint contains only tests, which check the source code and the documents. TestLint enforces the direction of
// imports and other rules that the compiler does not check. TestMutants, which runs only with "make mutants", adds
// known bugs to the code and checks that other tests find them.
package lint
