package membership

import (
	"errors"
	"strings"
	"testing"

	"pontoon/internal/base/errs"
)

func TestURLs(t *testing.T) {
	for s, want := range map[string]string{
		"http://127.0.0.1:046310":     "http://127.0.0.1:46310",
		"http://LocalHost:80/":        "http://localhost:80",
		"http://[::1]:0080":           "http://[::1]:80",
		"http://127.0.0.1:65535":      "http://127.0.0.1:65535",
		"http://[0:0:0:0:0:0:0:1]:80": "http://[::1]:80",
		"http://[FE80::1%25eth0]:80":  "http://[fe80::1%25eth0]:80",
		"http://[fe80::1%eth0]:80":    "http://[fe80::1%25eth0]:80",
		"http://[::ffff:10.0.0.1]:80": "http://10.0.0.1:80",
		"https://a:80":                "https://a:80",
		"ftp://a:80":                  "",
		"http://a:80?x":               "",
		"http://u@a:80":               "",
		"a:80":                        "",
		"http://[::1]":                "",
		"http://a:b:80":               "",
		"http://127.0.0.1:65536":      "",
		"http://127.0.0.1:000":        "",
		"http://127.0.0.1":            "",
		"http://:80":                  "",
		"http://a:80/x":               "",
	} {
		if got, err := ParseURL(s); got != want || (err == nil) != (want != "") {
			t.Errorf("%s: %q, %v; want %q", s, got, err, want)
		} else if again, err := ParseURL(got); want != "" && again != want {
			t.Errorf("%s again: %q, %v", got, again, err)
		}
	}
	if c, err := ParsePeers("http://127.0.0.1:46310,http://127.0.0.1:046310"); err == nil {
		t.Errorf("a duplicate address was accepted: %v", c)
	}
	if _, err := ParsePeers("http://büro:80"); err == nil || !strings.Contains(err.Error(), "Punycode") {
		t.Errorf("the error for a non-ASCII host is %v, want one that suggests Punycode", err)
	}
	err := checkPeerURLs([]string{"http://LocalHost:80"})
	if err == nil || !strings.Contains(err.Error(), "http://localhost:80") {
		t.Errorf("the error does not contain the canonical URL: %v", err)
	}
}

// The table keeps the scheme of a peer URL, but only the address identifies a member.
func TestSchemeDoesNotIdentifyMember(t *testing.T) {
	peers, err := ParsePeers("https://a:1")
	if err != nil || peers[0].URL != "http://a:1" {
		t.Fatalf("ParsePeers returned %v and error %v, want the URL http://a:1", peers, err)
	}
	change := TableChange{Version: ChangeVersion, Op: OpUpdate, Member: Member{ID: 1, PeerURLs: []string{"https://a:1"}}}
	table, err := New("", peers, nil).Apply(change)
	if err != nil {
		t.Fatalf("could not change the scheme of the peer URL: %v", err)
	}
	if got := table.Members[0].PeerURLs[0]; got != "https://a:1" {
		t.Fatalf("the peer URL after the update is %s, want https://a:1", got)
	}
	if got := table.IDByURL("http://a:1"); got != 1 {
		t.Fatalf("the URL with the old scheme belongs to member %d, want 1", got)
	}

	change.Op = OpAdd
	change.Member.PeerURLs = []string{"http://a:1"}
	if _, err := table.Apply(change); !errors.Is(err, ErrNoChange) {
		t.Errorf("adding the member again returned %v, want %v", err, ErrNoChange)
	}
	change.Member.ID = 2
	if _, err := table.Apply(change); !errors.Is(err, errs.MemberExists) {
		t.Errorf("adding another member at the address: %v", err)
	}
}
