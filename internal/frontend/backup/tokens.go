package backup

import (
	"encoding/json"
	"os"
	"path/filepath"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/durable"
	"pontoon/internal/data/replica"
)

const (
	tokenAgeFile = "token-age" // in Schedule.Staging
	// tokenMargin covers the time between the proposal of a command and its commit, and the difference between clocks.
	tokenMargin = 10 * time.Second
)

// tokenAge tells which backups have the current tokens, users and roles. These have no revisions, and a snapshot does
// not say when they have changed, so each member keeps this in a file. A lost file costs one extra backup.
type tokenAge struct {
	Hash  uint64 // see kv.State.TokenHash
	Since int64  // a backup that has begun at this time or later, in Unix milliseconds, has those tokens
}

func (s *Schedule) readTokenAge() {
	data, err := os.ReadFile(filepath.Join(s.Staging, tokenAgeFile))
	if err != nil || json.Unmarshal(data, &s.extras.tokens) != nil {
		s.extras.tokens = tokenAge{}
	}
}

// noteTokens records that the backups since a time have the tokens in data, unless an earlier time is known.
func (s *Schedule) noteTokens(data replica.Summary, since time.Time) {
	age := tokenAge{Hash: data.TokenHash, Since: since.UnixMilli()}
	if known := s.extras.tokens; known.Hash == age.Hash && known.Since <= age.Since {
		return
	}
	s.extras.tokens = age
	encoded, _ := json.Marshal(age) // numbers cannot fail
	if err := durable.WriteFile(filepath.Join(s.Staging, tokenAgeFile), encoded); err != nil {
		s.Log.Debug("could not record the age of the tokens; a restart may cause an extra backup", zap.Error(err))
	}
}

// lacksTokens reports whether a token, a user or a role may have changed since a backup.
func (s *Schedule) lacksTokens(f file, data replica.Summary) bool {
	changed := time.Now() // the change is in a snapshot
	if data.TokensChanged != 0 {
		changed = time.UnixMilli(data.TokensChanged)
	}
	s.noteTokens(data, changed.Add(tokenMargin))
	return f.Time.UnixMilli() < s.extras.tokens.Since
}
