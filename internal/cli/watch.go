package cli

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
	"pontoon/internal/cli/job"
)

func watchCommand() *cobra.Command {
	var list bool
	c := &cobra.Command{
		Use:   "watch [PREFIX] [-- CMD ...]",
		Short: "print each change as it happens, or run a command for it",
		Long: `Print each change as it happens, until Ctrl-C: revision, put or delete, key and value.

If there is a command, run it for each change instead, one at a time. It receives the value as
standard input, and PONTOON_KEY, PONTOON_EVENT (put or delete) and PONTOON_REVISION as environment
variables. Keys that no variable can hold, because they contain a NUL byte or are longer than
100 KiB, are skipped with a warning; --list includes them.

If the command fails, the watch warns and continues with the next change. While the cluster is
unavailable, even at the start, the watch keeps trying.

After a long interruption, some changes may no longer be available. The watch then continues with the
keys that were written in the meantime, and warns that deleted keys may be missing. If another cluster
responds, for example because the store was rebuilt, it does the same with all keys of that cluster.

With --list, run the command immediately, and again whenever its input changes: all keys and values,
in the format of pontoon ls --values. Changes that arrive while it is running trigger one more run.
If it fails, it runs again with the current values, after a pause that grows from 1s to 30s. A new
change ends the pause. Without --list, a failed command is not repeated.

With --list and --json, entries have no "expires", because renewing a lease is not a change.`,
		Example: "  pontoon watch app/\n  pontoon watch --list app/ -- sh -c 'cat > app.conf && systemctl reload app'",
	}
	c.Flags().BoolVar(&list, "list", false, "print or pass all keys and values, now and whenever they change")
	return core.Policy{OutlastsOutages: true}.ClusterCommand(c, 0, 1, func(c *core.Call) error {
		keys := client.Range{Prefix: c.Arg(0)}
		if len(c.Program) > 0 {
			if _, err := exec.LookPath(c.Program[0]); err != nil {
				return err
			}
		}
		options := &client.WatchOptions{AllowGaps: true}
		return c.KeepTrying(c.Context(), func() error {
			if list {
				return watchList(c, func(ctx context.Context) iter.Seq2[api.List, error] { return c.Follow(ctx, keys) })
			}
			handle := func(change api.Change) error { return handleChange(c, change) }
			return forEach(c, resumableWatch(c, keys, options), handle)
		})
	})
}

// resumableWatch is like Client.Watch. After an error, it updates options, so that the next watch misses no change.
func resumableWatch(c *core.Call, keys client.Range, options *client.WatchOptions) iter.Seq2[api.Change, error] {
	return func(yield func(api.Change, error) bool) {
		for change, err := range c.Watch(c.Context(), keys, options) {
			if err != nil && change.Revision > 0 {
				options.From = change.Revision + 1
				options.ClusterID = change.ClusterID
			}
			if !yield(change, err) {
				return
			}
		}
	}
}

// runForChange runs the command of a watch, and reports whether it failed. After a failure, it prints a warning with
// subject, which describes the change, and next, which says what happens now. It returns an error only if the watch has
// been stopped, or if nothing reads its output anymore.
func runForChange(c *core.Call, subject, next, input string, env ...string) (failed bool, err error) {
	err = job.Run(c, strings.NewReader(input), env...)
	// ErrWaitDelay means that the command has succeeded, but a child process still has the command's input open.
	if err == nil || errors.Is(err, exec.ErrWaitDelay) || c.Context().Err() != nil {
		return false, c.Context().Err()
	}
	if job.KilledBy(err) == syscall.SIGPIPE {
		return false, job.SameExitCode(err)
	}
	c.Warn("%s failed for %s: %v; %s", c.Program[0], subject, err, next)
	return true, nil
}

// forEach calls handle for each element of a watch. It returns nil when a signal ends the command, which is the normal
// end of a watch.
func forEach[T any](c *core.Call, all iter.Seq2[T, error], handle func(T) error) error {
	for x, err := range all {
		if err == nil {
			err = handle(x)
		}
		if c.Context().Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// The pause before watch --list repeats a failed command doubles with each failure, within these limits.
const (
	minRepeatPause = time.Second
	maxRepeatPause = 30 * time.Second
)

// watchList handles the lists that follow returns. To repeat a failed command, it starts over, which reads the current
// values.
func watchList(c *core.Call, follow func(context.Context) iter.Seq2[api.List, error]) error {
	pause := minRepeatPause
	for c.Context().Err() == nil {
		ctx, startOver := context.WithCancel(c.Context())
		err := forEach(c, follow(ctx), listHandler(c, &pause, startOver))
		canceled := ctx.Err() != nil
		startOver()
		if !canceled {
			return err
		}
	}
	return nil
}

// listHandler returns a function that prints a list or runs the command, unless the text is the same as last time: many
// clients write the same value again, to renew its TTL. If the command fails, and no other text arrives within the
// pause, startOver is called. The function updates the pause after each run.
func listHandler(c *core.Call, pause *time.Duration, startOver func()) func(api.List) error {
	last := "-" // no list has this text
	var repeat *time.Timer
	return func(list api.List) error {
		text, err := c.Format(list, formatValues(list))
		if err != nil || text == last {
			return err
		}
		last = text
		if len(c.Program) == 0 {
			return c.Output(list, text+"\n")
		}

		if repeat != nil {
			repeat.Stop()
		}
		subject := fmt.Sprint("revision ", list.Revision)
		next := fmt.Sprint("retrying in ", *pause)
		failed, err := runForChange(c, subject, next, text, fmt.Sprint("PONTOON_REVISION=", list.Revision))
		if !failed {
			*pause = minRepeatPause
			return err
		}
		repeat = time.AfterFunc(*pause, startOver)
		*pause = min(*pause*2, maxRepeatPause)
		return nil
	}
}

// maxVariable is the maximum size of a key in an environment variable, which Linux limits to 128 KiB. Clients of etcd's
// API can create such keys.
const maxVariable = 100 << 10

// formatChange returns one line for each event.
func formatChange(change *api.Change) string {
	var b []byte
	for _, e := range change.Events {
		b = fmt.Appendf(b, "%d %s ", e.Entry.ModRevision, e.Type)
		b = display.AppendOneLine(b, e.Entry.Key)
		if e.Type == api.EventPut {
			b = display.AppendOneLine(append(b, '\t'), e.Entry.Value)
		}
		b = append(b, '\n')
	}
	return string(b)
}

func handleChange(c *core.Call, change api.Change) error {
	if change.Initial {
		fmt.Fprintf(c.ErrOrStderr(), "pontoon: some changes before revision %d are no longer available: "+
			"deleted keys may be missing; to handle this, use --list, which shows all keys after each change\n", change.Revision)
	}
	if len(c.Program) == 0 {
		return c.Output(&change, formatChange(&change))
	}
	for _, e := range change.Events {
		if strings.Contains(e.Entry.Key, "\x00") || len(e.Entry.Key) > maxVariable {
			fmt.Fprintf(c.ErrOrStderr(), "pontoon: skipped the %s of %.100q at revision %d: "+
				"no environment variable can hold this key; to handle it, use --list\n", e.Type, e.Entry.Key, e.Entry.ModRevision)
			continue
		}
		subject := fmt.Sprintf("%s at revision %d", display.OneLine(e.Entry.Key), e.Entry.ModRevision)
		_, err := runForChange(c, subject, "still watching", string(e.Entry.Value),
			"PONTOON_KEY="+e.Entry.Key,
			"PONTOON_EVENT="+e.Type,
			fmt.Sprint("PONTOON_REVISION=", e.Entry.ModRevision))
		if err != nil {
			return err
		}
	}
	return nil
}
