package cli

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/base/config"
)

// table returns the lines that write produces, with their tab-separated columns aligned.
func table(write func(w *tabwriter.Writer)) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	write(w)
	_ = w.Flush() // to memory
	return b.String()
}

func statusCommand() *cobra.Command {
	return clusterCommand(&cobra.Command{
		Use:        "status",
		SuggestFor: []string{"health", "info"},
		Short:      "show the state of each member",
		Long: `Show the state of each member: its role, the term, the index of the last applied entry and how far
that is behind, the number of keys, the version, the feature level in use, and its problems.

With --json, print one line per member: its status, or the error if it has not responded.`,
		Example: "  pontoon status --endpoints 10.0.0.1:9121",
	}, 0, 0, func(c *call) error {
		members, err := c.Members(c.Context())
		if err != nil {
			return err
		}
		all := make([]api.Status, len(members))
		failures := make([]*client.Error, len(members)) // of members that have not responded
		committed := uint64(0)
		for i, m := range members {
			if all[i], err = c.Status(c.Context(), m.ID); err != nil {
				var is bool
				if failures[i], is = errors.AsType[*client.Error](err); !is {
					return err
				}
			}
			committed = max(committed, all[i].CommittedIndex)
		}
		if c.json {
			for i := range members {
				var line any = all[i]
				if failures[i] != nil {
					line = failures[i]
				}
				if err := c.print(line, nil); err != nil {
					return err
				}
			}
			return nil
		}
		return c.print(nil, func() string {
			return table(func(w *tabwriter.Writer) {
				fmt.Fprintln(w, "ID\tROLE\tTERM\tAPPLIED\tLAG\tKEYS\tVERSION\tLEVEL\tWRONG")
				for i, m := range members {
					s := all[i]
					if failures[i] != nil {
						fmt.Fprintf(w, "%d\t%s\t-\t-\t-\t-\t-\t-\t%v\n", m.ID, m.Role, failures[i])
						continue
					}
					lag := committed - min(committed, s.AppliedIndex)
					problems := cmp.Or(strings.Join(s.Problems, "; "), "-")
					fmt.Fprintf(w, "%d\t%s\t%d\t%d\t%d\t%d\t%s\t%d\t%s\n",
						m.ID, s.Role, s.Term, s.AppliedIndex, lag, s.Keys, s.Version, s.Level, problems)
				}
			})
		})
	})
}

func membersCommand() *cobra.Command {
	c := clusterCommand(&cobra.Command{
		Use:        "members",
		SuggestFor: []string{"cluster", "nodes", "peers"},
		Short:      "list, add, remove, promote or move members",
		Example:    "  pontoon members\n  pontoon members add http://10.0.0.4:12379",
	}, 0, 0, (*call).listMembers)
	c.AddCommand(clusterCommand(&cobra.Command{
		Use:     "list",
		Short:   "list the members, as without a command",
		Example: "  pontoon members list",
	}, 0, 0, (*call).listMembers))
	var added api.MemberAdd
	add := &cobra.Command{
		Use:     "add URL",
		Short:   "add a member, and print the command that starts it",
		Example: "  pontoon members add http://10.0.0.4:12379",
	}
	add.Flags().Uint64Var(&added.ID, "id", 0, "`id` of the member (default: chosen by the cluster)")
	c.AddCommand(clusterCommand(add, 1, 1, func(c *call) error {
		added.PeerURL = c.args[0]
		return c.addMember(added)
	}))
	for _, x := range []struct{ use, short, example, method, path string }{
		{"remove ID", "remove a member permanently", "3", http.MethodDelete, ""},
		{"promote ID", "promote a learner that has caught up to voter", "4", http.MethodPost, "/promote"},
		{"move ID URL", "change a member's peer URL", "3 http://10.0.0.9:12379", http.MethodPut, ""},
	} {
		n := strings.Count(x.use, " ")
		c.AddCommand(clusterCommand(&cobra.Command{
			Use: x.use, Short: x.short, Example: "  pontoon members " + strings.Fields(x.use)[0] + " " + x.example,
		}, n, n, func(c *call) error {
			id, err := memberID(c.args[0])
			if err != nil {
				return err
			}
			var body any
			if n == 2 {
				body = api.MemberUpdate{PeerURL: c.args[1]}
			}
			exists := true
			if x.method == http.MethodDelete { // it also succeeds if there is no such member
				members, err := c.Members(c.Context())
				if err != nil {
					return err
				}
				exists = slices.ContainsFunc(members, func(m api.Member) bool { return m.ID == id })
			}
			err = c.Do(c.Context(), x.method, fmt.Sprint("/v1/members/", id, x.path), body, nil)
			if err == nil && !exists {
				return &exitError{4, fmt.Sprintf("member %d not found; pontoon members lists all members", id)}
			}
			return err
		}))
	}
	return c
}

func (c *call) listMembers() error {
	members, err := c.Members(c.Context())
	if err != nil {
		return err
	}
	return c.print(api.MemberList{Members: members}, func() string {
		return table(func(w *tabwriter.Writer) {
			fmt.Fprintln(w, "ID\tROLE\tPEERS\tCLIENTS")
			for _, m := range members {
				role := m.Role
				if m.Leader {
					role = api.RoleLeader
				}
				fmt.Fprintf(w, "%d\t%s\t%s\t%s\n", m.ID, role, strings.Join(m.PeerURLs, ","), m.ClientURL)
			}
		})
	})
}

func memberID(arg string) (uint64, error) {
	id, err := strconv.ParseUint(arg, 10, 64)
	if err != nil {
		return 0, &exitError{2, fmt.Sprintf("invalid member ID %q; pontoon members lists all members", arg)}
	}
	return id, nil
}

func (c *call) addMember(add api.MemberAdd) error {
	members, err := c.Members(c.Context())
	if err != nil {
		return err
	}
	var added api.Member
	if err := c.Do(c.Context(), http.MethodPost, "/v1/members", add, &added); err != nil {
		return err
	}
	return c.print(added, func() string {
		var cluster []string
		for _, m := range append(members, added) {
			cluster = append(cluster, fmt.Sprintf("%d=%s", m.ID, m.PeerURLs[0]))
		}
		return fmt.Sprintf("pontoon --id %d --join%s --cluster %s\n",
			added.ID, c.securityFlags(added), strings.Join(cluster, ","))
	})
}

// securityFlags returns the flags with which a new member gets the same protection as the others. They follow from the
// flags of this command.
func (c *call) securityFlags(added api.Member) string {
	value := func(flag string) string { return c.Flag(flag).Value.String() }
	if file := value("secret-file"); file != "" {
		return " --secret-file " + file
	}
	if value("token") != "" || value("ca") != "" {
		return " --secret-file cluster.secret"
	}
	if u, err := url.Parse(added.PeerURLs[0]); err == nil && !config.IsLoopback(u.Host) {
		return " --insecure"
	}
	return ""
}

func leaderCommand() *cobra.Command {
	return clusterCommand(&cobra.Command{
		Use:     "leader [ID]",
		Short:   "show the leader and its client URL; with ID, transfer leadership to that member",
		Example: "  pontoon leader\n  pontoon leader 2",
	}, 0, 1, func(c *call) error {
		if len(c.args) == 1 {
			to, err := memberID(c.args[0])
			if err != nil {
				return err
			}
			return c.Do(c.Context(), http.MethodPost, "/v1/leader", api.LeaderTransfer{To: to}, nil)
		}
		var l api.Leader
		if err := c.Do(c.Context(), http.MethodGet, "/v1/leader", nil, &l); err != nil {
			return err
		}
		return c.print(l, func() string { return fmt.Sprintln(l.ID, l.ClientURL) })
	})
}
