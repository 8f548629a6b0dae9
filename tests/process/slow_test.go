package process

import (
	"io"
	"net/http"
	"net/http/httptrace"
	"testing"
	"time"

	"pontoon/tests/internal/harness"
)

// A member with default settings logs a slow request.
func TestSlowRequestIsLogged(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1)
	body, upload := io.Pipe()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPut, s.ClientURL(1)+"/v1/kv/late", body)
	harness.Must(t, err)
	req.Header.Set("Expect", "100-continue")
	req = req.WithContext(httptrace.WithClientTrace(req.Context(), &httptrace.ClientTrace{
		Got100Continue: func() { time.AfterFunc(400*time.Millisecond, func() { upload.Close() }) },
	}))
	resp, err := harness.Web.Do(req)
	harness.Must(t, err)
	resp.Body.Close()
	s.Procs[1].WaitForLog(`"msg":"slow request","member":1,"call":"PUT /v1/kv/{key}","key":"late"`)
}
