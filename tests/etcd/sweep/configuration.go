package main

import (
	"bytes"
	"os"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
)

// configuration measures export, diff and apply with n keys. etcd has no such commands. Its export is etcdctl's JSON, and
// its diff and apply are the least that a program with etcd's client would have to do, without starting a process.
func configuration(b *bench, n int) {
	b.each(func(s *store) { s.fill("config/", n) })
	defer b.each(func(s *store) { must(s.Delete(s.ctx, "config/", clientv3.WithPrefix())) })

	b.read("command: export of N keys (etcd: get as JSON)", n, either(
		func(s *store) { s.command("get", "--prefix", "config/", "--write-out", "json") },
		func(s *store) { s.command("export", "--prefix", "config/") }))

	b.each(func(s *store) {
		check(os.Mkdir(s.file("config"), 0o700))
		for _, e := range s.list("config/").Kvs {
			check(os.WriteFile(s.file(string(e.Key)), e.Value, 0o600))
		}
	})
	b.read("command: diff of N files (etcd: read files and range)", n, either(
		asCommand(func(s *store) { expect("changed files", len(s.changedFiles()), 0) }),
		func(s *store) { s.command("diff", s.file("config"), "--prefix", "config/") }))

	changeFiles := func(s *store) {
		for i := range n {
			check(os.WriteFile(s.file(key("config/", i)), []byte(value(valueSize)), 0o600))
		}
	}
	b.write("command: apply N changed files (etcd: read files, range and transactions)", n, changeFiles, either(
		asCommand(func(s *store) {
			puts := s.changedFiles()
			s.putAll(len(puts), func(i int) clientv3.Op { return puts[i] })
		}),
		func(s *store) { s.command("apply", s.file("config"), "--prefix", "config/", "--yes") }))
}

// changedFiles returns a put for each file in the directory config that differs from its key.
func (s *store) changedFiles() (puts []clientv3.Op) {
	stored := map[string][]byte{}
	for _, e := range s.list("config/").Kvs {
		stored[string(e.Key)] = e.Value
	}
	for _, file := range must(os.ReadDir(s.file("config"))) {
		name := "config/" + file.Name()
		if content := must(os.ReadFile(s.file(name))); !bytes.Equal(content, stored[name]) {
			puts = append(puts, clientv3.OpPut(name, string(content)))
		}
	}
	return puts
}

// asCommand returns an operation whose CPU time in this process counts as that of a command. Nothing else may run in this
// process at the same time.
func asCommand(operation func(*store)) func(*store) {
	return func(s *store) {
		before := readClock(unix.CLOCK_PROCESS_CPUTIME_ID)
		operation(s)
		s.commands += readClock(unix.CLOCK_PROCESS_CPUTIME_ID) - before
	}
}
