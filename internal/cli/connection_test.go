package cli

import (
	"net/http/httptest"
	"testing"
)

func TestOnlyListener(t *testing.T) {
	server := httptest.NewServer(nil)
	defer server.Close()
	open := server.Listener.Addr().String()
	const closed = "127.0.0.1:0"
	for _, x := range []struct {
		addr   string
		others []string
		want   bool
	}{
		{open, []string{closed, closed}, true},
		{open, []string{closed, open}, false},
		{closed, []string{closed}, false},
	} {
		if got := onlyListener(x.addr, x.others); got != x.want {
			t.Errorf("%s and %s: %v", x.addr, x.others, got)
		}
	}
}
