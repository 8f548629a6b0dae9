package main

import (
	"fmt"
	"os"
	"path/filepath"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// configuration measures export, diff and apply with n files. etcd has no such commands, so its rows show the least that
// a script would have to do.
func configuration(b *bench, n int) {
	b.each(func(s *store) { s.fill("config/", n) })
	defer b.each(func(s *store) { must(s.Delete(s.ctx, "config/", clientv3.WithPrefix())) })

	get := func(s *store) { s.command("get", "--prefix", "config/", "--write-out", "json") }
	b.read("command: export of N keys (etcd: get as JSON)", n,
		either(get, func(s *store) { s.command("export", "--prefix", "config/") }))

	b.each(func(s *store) {
		if !s.isEtcd {
			s.command("export", "--prefix", "config/", s.file("config"))
		}
	})
	b.read("command: diff of N files (etcd: get as JSON)", n,
		either(get, func(s *store) { s.command("diff", s.file("config"), "--prefix", "config/") }))

	changeFiles := func(s *store) {
		check(os.MkdirAll(s.file("config"), 0o700))
		for i := range n {
			check(os.WriteFile(filepath.Join(s.file("config"), fmt.Sprintf("%07d", i)), []byte(value(valueSize)), 0o600))
		}
	}
	b.write("command: apply N changed files (etcd: transactions)", n, changeFiles, either(
		func(s *store) { s.fill("config/", n) },
		func(s *store) { s.command("apply", s.file("config"), "--prefix", "config/", "--yes") }))
}
