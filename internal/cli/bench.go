package cli

import (
	"time"

	"github.com/spf13/cobra"

	"pontoon/internal/base/config"
	"pontoon/internal/cli/bench"
	"pontoon/internal/cli/core"
)

func benchCommand() *cobra.Command {
	var o bench.Options
	c := core.ClusterCommand(&cobra.Command{
		Use:   "bench",
		Short: "measure the performance of a running cluster",
		Long: `Measure the throughput and latency of a running cluster.

Each client has its own connection, and the clients are distributed over the endpoints. Without
--rate, each client sends its next request when the previous one has finished. With --rate, requests
start on a schedule, and latency is measured from the scheduled time.

Keys that start with --prefix are overwritten, and remain after the run. Ctrl-C ends a run early and
prints the result so far. The exit code is 0 if any measured request succeeded.`,
		Example: `  pontoon bench --endpoints 127.0.0.1:12380,127.0.0.1:22380,127.0.0.1:32380 --op put --clients 128
  pontoon bench --op mixed --rate 2000 --json`,
		PreRunE: func(*cobra.Command, []string) error { return o.Check() },
	}, 0, 0, func(c *core.Call) error {
		res, err := bench.Run(c.Context(), o, *c.Options)
		if res == nil {
			return err
		}
		// A run in which no request succeeded has both a result and an error.
		if printErr := c.Output(res, res.String()); printErr != nil {
			return printErr
		}
		return err
	})
	f := c.Flags()
	f.Lookup("json").Usage = "print the result as JSON"
	f.StringVar(&o.Op, "op", "put", "put, get, or mixed (90% get and 10% put)")
	f.IntVar(&o.Clients, "clients", 128, "number of concurrent clients")
	f.IntVar(&o.Rate, "rate", 0, "total requests per second across all clients (default: as many as possible)")
	config.DurationVar(f, &o.Duration, "duration", 10*time.Second, "how long to measure")
	f.IntVar(&o.Keys, "keys", 10_000, "number of keys")
	f.StringVar(&o.Prefix, "prefix", "bench/", "prefix of all keys")
	config.SizeVar(f, &o.ValueSize, "value-size", 128, "`size` of each value")
	return c
}
