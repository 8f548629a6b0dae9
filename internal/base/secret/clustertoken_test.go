package secret

import (
	"strings"
	"testing"
	"time"
)

// The cluster token is the host of a URI in each certificate. Go creates certificates with hosts that it cannot parse.
func TestInvalidClusterToken(t *testing.T) {
	ca, err := New().ClientCA()
	if err != nil {
		t.Fatal(err)
	}
	for _, token := range []string{"büro", "a b", "a/b", "a."} {
		_, err := ca.IssueClient(TokenURI(token, "web"), time.Now(), time.Now().Add(time.Hour))
		if err == nil || !strings.Contains(err.Error(), "--cluster-token") {
			t.Errorf("the error for the cluster token %q is %v, want one that names --cluster-token", token, err)
		}
	}
}
