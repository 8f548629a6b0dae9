package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"pontoon/client"
	"pontoon/examples"
	"pontoon/internal/base/config"
	"pontoon/internal/cli/core"
)

// addGroup adds commands that the main help lists together. tools/distfiles recognizes the heading by its last word.
func addGroup(root *cobra.Command, name string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: name, Title: name + " commands:"})
	for _, c := range commands {
		c.GroupID = name
		root.AddCommand(c)
	}
}

// setHelp sets the help of root and all its commands.
func setHelp(root *cobra.Command) {
	standardHelp := root.HelpFunc()
	root.SetHelpFunc(func(c *cobra.Command, args []string) {
		switch {
		case c == root:
			c.Print(config.Help(listCommands(root)))
		case c.Flag("endpoints") != nil:
			// The flags are hidden only now, so that shells still complete them.
			connectionFlagSet().VisitAll(func(f *pflag.Flag) { c.Flag(f.Name).Hidden = true })
			standardHelp(c, args)
			c.Println("\n" + `"pontoon help connection" explains --endpoints, --token, --cert and the other connection flags.`)
		default:
			standardHelp(c, args)
		}
	})
}

// listCommands returns one paragraph for each group of commands.
func listCommands(root *cobra.Command) string {
	var b strings.Builder
	for _, group := range root.Groups() {
		fmt.Fprintf(&b, "\n%s\n", group.Title)
		for _, c := range root.Commands() {
			if c.GroupID == group.ID && !c.Hidden {
				fmt.Fprintf(&b, "  pontoon %-12s %s\n", c.Name(), c.Short)
			}
		}
	}
	return b.String()
}

// connectionFlagSet returns only the connection flags.
func connectionFlagSet() *pflag.FlagSet {
	c := &cobra.Command{}
	core.AddConnectionFlags(c)
	return c.Flags()
}

// connectionTopic returns a help topic, which cobra represents as a command that cannot run.
func connectionTopic() *cobra.Command {
	return &cobra.Command{
		Use: "connection",
		Long: `Every command that connects to a cluster accepts these flags, before or after its name. They can also be
set as environment variables: PONTOON_SECRET_FILE is --secret-file. A flag takes precedence over its variable.

Without --endpoints, a command looks on 127.0.0.1 for a single member (port 9121) or the demo (ports 12380,
22380 and 32380). It uses etcd's port 2379 if only that one is open. If none is open, the command gives up
within about two seconds, unless you set --timeout, or it watches, registers a key or runs a program.

Flags:
` + connectionFlagSet().FlagUsagesWrapped(110),
	}
}

func helpCommand(root *cobra.Command) *cobra.Command {
	c := &cobra.Command{
		Use:   "help [COMMAND|LANGUAGE|connection|flags]",
		Short: "explain a command or the flags of a member, or print a client program",
		Long: `Show the help for a command or, without an argument, list all commands. With connection, list the
flags that select a cluster. With flags, list the flags of a member.

With curl, python, javascript or go, print a complete client program, which reads, writes and
watches keys. It contains the addresses in --endpoints, and its first lines explain how to use it.`,
		Example: "  pontoon help recover\n  pontoon help python > pontoon.py",
	}
	o := core.AddConnectionFlags(c)
	c.RunE = func(help *cobra.Command, args []string) error {
		if slices.Equal(args, []string{"flags"}) {
			_, err := io.WriteString(help.OutOrStdout(), config.FlagsHelp())
			return err
		}
		c, _, err := root.Find(args)
		if err == nil && c == root && len(args) > 0 {
			if p := programFor(args[0]); p != nil && len(args) == 1 {
				if err := core.FromEnvironment(help, core.ConnectionFlags...); err != nil {
					return err
				}
				_, err := io.WriteString(help.OutOrStdout(), p.WithEndpoints(endpointURLs(o)))
				return err
			}
			err = core.UnknownCommand(root, args[0])
		}
		if err != nil {
			return err
		}
		return c.Help()
	}
	return c
}

// programFor returns the example program for a language, or nil.
func programFor(language string) *examples.Program {
	for _, p := range examples.Programs() {
		if strings.EqualFold(p.Language, language) || slices.Contains(p.Aliases, strings.ToLower(language)) {
			return &p
		}
	}
	return nil
}

// endpointURLs returns the addresses that a command with these options uses.
func endpointURLs(o *client.Options) []string {
	urls := slices.Clone(o.Endpoints)
	if len(urls) == 0 {
		urls = strings.Split(examples.Endpoints, ",")
	}
	usesTLS := o.SecretFile != "" || o.CAFile != "" || o.CertFile != ""
	for i, url := range urls {
		if usesTLS && !strings.Contains(url, "://") {
			urls[i] = "https://" + url
		}
	}
	return urls
}
