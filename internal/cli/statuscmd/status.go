// Package statuscmd implements pontoon status. It asks each member for its status (status.go), draws a verdict from the
// responses (survey.go), adds advice (advice.go), and checks that all endpoints belong to one cluster (endpoints.go).
package statuscmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
)

// Command returns pontoon status.
func Command() *cobra.Command {
	policy := core.Policy{
		AcceptsClosedCluster: true,
		LoginFailed:          showUnreachable, // a login needs a majority, so its failure may be the verdict
	}
	return policy.ClusterCommand(&cobra.Command{
		Use:        "status",
		SuggestFor: []string{"health", "info"},
		Short:      "show whether the cluster is healthy, how far back undo reaches, and the latest backup",
		Long: `Show whether the cluster is healthy, how far back undo reaches, the latest backup, and the state of
each member. The first word is the verdict, which determines the exit code:

  0  Healthy      all members are up, and none has a problem
  3  Impaired     the cluster works, but a member is not responding or has a problem, such as failing backups,
                  or an endpoint belongs to another cluster or rejects the command
  1  Unavailable  the cluster has no working majority, is waiting for a restore, or cannot be reached

LAG is the number of committed log entries that a member has not applied yet, and SYNC is the duration
of a write to its disk. Advice about the configuration follows the table, and does not affect the verdict.

With --json, print one line per member: the verdict, the advice, and the member's status (including
its term, feature level and leader priority), or the error if it has not responded.`,
		Example: "  pontoon status --endpoints 10.0.0.1:9121",
	}, 0, 0, showStatus)
}

func showStatus(c *core.Call) error {
	endpoints := make(chan []endpointState, 1)
	go func() { endpoints <- queryEndpoints(c.Context(), *c.Options) }()

	s, err := surveyMembers(c)
	if err == nil && s.verdict() == unavailable {
		isReady := awaitReadyMember(c)
		s, err = surveyMembers(c)
		if isReady && s.verdict() == unavailable {
			s.blameLinks()
		}
	}
	if err != nil {
		return showUnreachable(c, err)
	}

	a := s.assess(<-endpoints)
	if err := context.Cause(c.Context()); err != nil { // some endpoints may not have been checked
		return err
	}
	if err := printSurvey(c, s, a); err != nil {
		return err
	}
	if a.Verdict != healthy {
		return core.Exit(verdictCodes[a.Verdict], "")
	}
	return nil
}

// surveyMembers gets the status of all members, through the member that the client is using.
func surveyMembers(c *core.Call) (survey, error) {
	members, err := c.Members(c.Context())
	if err != nil {
		return nil, err
	}

	s := make(survey, len(members))
	failures := make([]error, len(members))
	var requests sync.WaitGroup
	for i, m := range members {
		requests.Go(func() { s[i], failures[i] = surveyMember(c, m) })
	}
	requests.Wait()
	if err := errors.Join(failures...); err != nil {
		return nil, err
	}

	s.adviseEachMember()
	s.compareFlags()
	s.findDataLimit()
	return s, nil
}

func surveyMember(c *core.Call, m api.Member) (memberState, error) {
	status, err := c.Status(c.Context(), m.ID)
	if failure, ok := errors.AsType[*client.Error](err); ok && c.Context().Err() == nil {
		return memberState{Member: m, failure: failure}, nil
	}
	if err == nil && status.ID != m.ID { // it has lost its data, and is being replaced
		failure := &client.Error{
			Title:  "No response",
			Detail: fmt.Sprintf("member %d is responding at its address", status.ID),
			Code:   api.CodeMemberSilent,
		}
		return memberState{Member: m, failure: failure}, nil
	}
	return memberState{Member: m, status: status}, err
}

// electionWait is how long an election may take before the cluster counts as unavailable.
const electionWait = 3 * time.Second

// awaitReadyMember waits for an election to end. It also moves the client to a member that works, if there is one,
// because a member that is cut off considers all others down. It reports whether that member has served a linearizable
// read.
func awaitReadyMember(c *core.Call) bool {
	ctx, cancel := context.WithTimeout(c.Context(), min(electionWait, c.Options.Timeout))
	defer cancel()
	c.SkipRetryWarning() // it would appear before the verdict
	err := c.Do(ctx, http.MethodGet, "/readyz", nil, nil)
	return err == nil // otherwise the next survey shows why
}

// assessment is the start of each line of JSON.
type assessment struct {
	Verdict         verdict  `json:"verdict"` // of the cluster
	EndpointProblem string   `json:"endpoint_problem,omitempty"`
	Advice          []string `json:"advice,omitempty"`
}

// assess returns the verdict on the members and the endpoints, without advice.
func (s survey) assess(endpoints []endpointState) assessment {
	a := assessment{Verdict: s.verdict()}
	a.EndpointProblem = endpointProblem(endpoints, a.Verdict)
	if a.EndpointProblem != "" && a.Verdict == healthy {
		a.Verdict = impaired
	}
	return a
}

// statusLine is the JSON for a member that has responded.
type statusLine struct {
	assessment
	api.Status
}

// errorLine is the JSON for a member that has not responded.
type errorLine struct {
	assessment
	ID uint64 `json:"id,omitempty"`
	*client.Error
}

// showUnreachable prints the verdict if err means that no member is serving. It returns err, which has the details.
func showUnreachable(c *core.Call, err error) error {
	e, ok := errors.AsType[*client.Error](err)
	_, interrupted := errors.AsType[core.Stopped](context.Cause(c.Context()))
	if !ok || interrupted {
		return err
	}
	if rejected := e.Status/100 == 4; rejected { // this says nothing about the cluster
		return err
	}
	line := errorLine{assessment: assessment{Verdict: unavailable}, Error: e}
	where := cmp.Or(strings.Join(c.Options.Endpoints, ", "), "the default addresses")
	text := "Unavailable: could not get the status of any member at " + where + ".\n"
	return errors.Join(err, c.Output(line, text))
}

func printSurvey(c *core.Call, s survey, a assessment) error {
	if !c.JSON {
		return c.Output(nil, s.text(a, time.Now()))
	}
	for _, m := range s {
		a.Advice = slices.Concat(m.advice, s.advice())
		var line any = statusLine{a, m.status}
		if !m.up() {
			line = errorLine{a, m.ID, m.failure}
		}
		if err := c.Output(line, ""); err != nil {
			return err
		}
	}
	return nil
}

// text returns the human-readable output.
func (s survey) text(a assessment, now time.Time) string {
	var b strings.Builder
	v := string(a.Verdict)
	fmt.Fprintf(&b, "%s%s: %s.\n", strings.ToUpper(v[:1]), v[1:], cmp.Or(a.EndpointProblem, s.reason()))
	if len(s.statuses()) > 0 {
		fmt.Fprintf(&b, "Undo:    %s\n", s.describeUndo(now))
		fmt.Fprintf(&b, "Backups: %s\n", s.describeBackups(now))
	}
	b.WriteString(s.table())

	for _, m := range s {
		for _, advice := range m.advice {
			fmt.Fprintf(&b, "Advice:  member %s: %s\n", s.name(m.ID), advice)
		}
	}
	for _, advice := range s.advice() {
		fmt.Fprintf(&b, "Advice:  %s\n", advice)
	}
	return b.String()
}

func (s survey) table() string {
	committed := uint64(0)
	for _, status := range s.statuses() {
		committed = max(committed, status.CommittedIndex)
	}

	header, identify := display.IDColumns(s.members())
	rows := []string{header + "\tROLE\tPEER URL\tLAG\tKEYS\tVERSION\tSYNC\tPROBLEMS"}
	for _, m := range s {
		if !m.up() {
			rows = append(rows, fmt.Sprintf("%s\t%s\t%s\t-\t-\t-\t-\t%v", identify(m.Member), m.Role, m.PeerURLs[0], m.failure))
			continue
		}
		status := m.status
		lag := committed - min(committed, status.AppliedIndex)
		problems := cmp.Or(strings.Join(status.Problems, "; "), "-")
		rows = append(rows, fmt.Sprintf("%s\t%s\t%s\t%d\t%d\t%s\t%.1fms\t%s",
			identify(m.Member), status.Role, m.PeerURLs[0], lag, status.Keys, status.Version, 1000*status.SyncSeconds, problems))
	}
	return display.Table(rows)
}

// firstRevision is the revision of a store that has never changed.
const firstRevision = 1

// describeUndo says how far back undo reaches. It mentions backups only if they reach further than the history. It
// does not claim that undo can use them, because only reading a backup shows whether its signature is still trusted.
func (s survey) describeUndo(now time.Time) string {
	text := "no change has a recorded time yet" // changes that were made in etcd have none
	latest := s.mostAdvanced()
	since := latest.History.Since
	if !since.IsZero() {
		text = fmt.Sprintf("every change since %s (%s)",
			display.Time(usableForUndo(since), now), display.Roughly(now.Sub(since)))
	} else if latest.Revision == firstRevision {
		text = "nothing to undo yet"
	}

	oldest := s.oldestBackupForUndo()
	reachesFurther := since.IsZero() || oldest.Before(since)
	if !oldest.IsZero() && reachesFurther {
		text += "; the oldest backup is from " + display.Time(usableForUndo(oldest), now)
	}
	return text
}

// usableForUndo returns the earliest value of undo --to that is guaranteed to be after an event. Times are recorded
// only to the second.
func usableForUndo(recorded time.Time) time.Time { return recorded.Add(time.Second) }

// describeBackups says when the latest backup of any member was written.
func (s survey) describeBackups(now time.Time) string {
	if len(s.backups()) == 0 {
		return "off"
	}
	latest := s.latestBackup()
	if latest.Time.IsZero() {
		return "none yet"
	}

	keys := display.CountKeys(latest.Keys)
	age := now.Sub(latest.Time)
	if age < -time.Minute {
		return fmt.Sprintf("the latest is dated %s in the future, with %s; check the clocks",
			display.Roughly(-age), keys)
	}
	return fmt.Sprintf("the latest was written %s ago, with %s", display.Roughly(age), keys)
}
