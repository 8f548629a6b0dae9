package core

import (
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"pontoon/internal/base/shell"
)

// connectionArgs returns the arguments on the command line that select the cluster. It omits tokens and passwords.
func connectionArgs(f *pflag.FlagSet) (args []string) {
	for _, name := range []string{"endpoints", "secret-file", "ca", "cert", "key"} {
		if !f.Changed(name) {
			continue
		}
		value := f.Lookup(name).Value
		text := value.String()
		if list, isList := value.(pflag.SliceValue); isList {
			text = strings.Join(list.GetSlice(), ",")
		}
		args = append(args, "--"+name, text)
	}
	return args
}

// SetEndpointsArg makes CommandLine use these endpoints.
func (c *Call) SetEndpointsArg(endpoints []string) {
	others := c.connectionArgs
	if len(others) > 0 && others[0] == "--endpoints" {
		others = others[2:]
	}
	c.connectionArgs = append([]string{"--endpoints", strings.Join(endpoints, ",")}, others...)
}

// CommandLine returns a command that users can paste into a shell. It refers to the same cluster as the running one.
func (c *Call) CommandLine(args ...string) string {
	words := slices.Concat([]string{"pontoon"}, args, c.connectionArgs)
	for i, word := range words {
		words[i] = shell.Quote(word)
	}
	return strings.Join(words, " ")
}
