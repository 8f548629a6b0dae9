// Package clitest runs the commands of pontoon in the process of a test.
package clitest

import (
	"context"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"pontoon/internal/cli/core"
	"pontoon/internal/testing/effort"
	"pontoon/pontoontest"
)

// Main runs the tests of a package, without access to the user's settings and clusters.
func Main(m *testing.M) {
	effort.IgnoreUserSettings()
	// Without endpoints, commands would look for the user's members and etcd at the default addresses.
	_ = os.Setenv("PONTOON_ENDPOINTS", "127.0.0.1:0") // fails only for an invalid name
	m.Run()
}

// Execute runs a single command, and returns its exit code and its output.
func Execute(ctx context.Context, command *cobra.Command, args ...string) (code int, stdout, stderr string) {
	var out, errOut strings.Builder
	root := &cobra.Command{Use: "pontoon", SilenceErrors: true, SilenceUsage: true}
	root.AddCommand(command)
	root.SetOut(&out)
	root.SetArgs(append([]string{command.Name()}, args...))
	code = core.Execute(ctx, root, &errOut)
	return code, out.String(), errOut.String()
}

// User runs commands against a member.
type User struct {
	*testing.T
	Endpoint string
	// Root is cli.Root. This package cannot import it, because the tests of package cli import this one.
	Root func(version string, stdout io.Writer) *cobra.Command
}

// StartMember starts a cluster with one member, and returns its URL.
func StartMember(t *testing.T) string {
	return pontoontest.Start(t, pontoontest.WithMembers(1)).Members[0].URL
}

// RunWith runs a command. Its output, followed by its error, must match the regular expression want.
func (u User) RunWith(in io.Reader, args, want string) {
	u.Helper()
	var out strings.Builder
	root := u.Root("", &out)
	root.SetArgs(append(Words(args), "--endpoints", u.Endpoint))
	root.SetErr(&out)
	root.SetIn(in)
	err := root.ExecuteContext(u.Context())
	if got := fmt.Sprint(&out, " ", err); !regexp.MustCompile("(?s)" + want).MatchString(got) {
		u.Fatalf("%s: %s\nwant %s", args, got, want)
	}
}

// Run is like RunWith, for a command that reads no input.
func (u User) Run(args, want string) {
	u.Helper()
	u.RunWith(nil, args, want)
}

// Succeed runs commands that must not fail.
func (u User) Succeed(commands ...string) {
	u.Helper()
	for _, args := range commands {
		u.Run(args, "<nil>$")
	}
}

// Answer returns the input of a user who answers a question after something else has happened.
func Answer(meanwhile func(), text string) io.Reader { return answer{meanwhile, text} }

type answer struct {
	meanwhile func()
	text      string
}

func (a answer) Read(b []byte) (int, error) {
	a.meanwhile()
	return copy(b, a.text+"\n"), io.EOF
}

// OneWord protects the spaces in a path from Words.
func OneWord(path string) string { return strings.ReplaceAll(path, " ", "\x00") }

// Words splits a command line at its spaces, except those that OneWord has protected.
func Words(line string) []string {
	all := strings.Fields(line)
	for i := range all {
		all[i] = strings.ReplaceAll(all[i], "\x00", " ")
	}
	return all
}
