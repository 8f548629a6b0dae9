package membership

import "context"

type reportKey struct{}

// WithReport returns a context for a membership request. ReportChange uses that context to set *made. The audit log
// needs this because a request succeeds even if there is nothing to change.
func WithReport(ctx context.Context, made *bool) context.Context {
	return context.WithValue(ctx, reportKey{}, made)
}

// ReportChange records whether a request has changed anything. It does nothing unless ctx comes from WithReport.
func ReportChange(ctx context.Context, made bool) {
	if report, ok := ctx.Value(reportKey{}).(*bool); ok {
		*report = made
	}
}
