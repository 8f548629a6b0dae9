package apps

import (
	"context"
	"fmt"
	"hash/crc32"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// fingerprint identifies the state of a key. It is zero for a missing key.
type fingerprint struct {
	revision int64  // of the latest write
	version  int64  // number of writes since the key was created
	checksum uint32 // of the value
}

func fingerprintOf(kv *mvccpb.KeyValue) fingerprint {
	return fingerprint{kv.ModRevision, kv.Version, crc32.ChecksumIEEE(kv.Value)}
}

// record is a key with a single writer, which therefore knows what the store must contain.
type record struct {
	client       *clientv3.Client
	key          string
	lease        clientv3.LeaseID // zero if the key has no lease
	acknowledged fingerprint
}

// newRecord returns a record under Prefix, which Finish will check.
func (a *Apps) newRecord(name string) *record {
	r := &record{client: a.Client, key: Prefix + name}
	a.records = append(a.records, r)
	return r
}

// write sets the value and applies additional operations, atomically and exactly once.
//
// The transaction requires the revision of the previous write, so at most one attempt takes effect, however late it
// arrives. If the condition is false, the key must show the result of an earlier attempt. Anything else means that a
// write was lost, which is thus detected before the next one can hide it.
func (r *record) write(ctx context.Context, value []byte, also ...clientv3.Op) error {
	unchanged := clientv3.Compare(clientv3.ModRevision(r.key), "=", r.acknowledged.revision)
	ops := append(also, clientv3.OpPut(r.key, string(value), clientv3.WithLease(r.lease)))
	resp, err := retry(ctx, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return r.client.Txn(ctx).If(unchanged).Then(ops...).Else(clientv3.OpGet(r.key)).Commit()
	})
	if err != nil {
		return fmt.Errorf("could not write %s: %w", r.key, err)
	}

	written := fingerprint{resp.Header.Revision, r.acknowledged.version + 1, crc32.ChecksumIEEE(value)}
	if !resp.Succeeded {
		var stored fingerprint
		if kvs := resp.Responses[0].GetResponseRange().Kvs; len(kvs) > 0 {
			stored = fingerprintOf(kvs[0])
		}
		written.revision = stored.revision
		if stored != written {
			return r.lost(stored)
		}
	}
	r.acknowledged = written
	return nil
}

// check returns an error unless stored is the result of the latest acknowledged write.
func (r *record) check(stored fingerprint) error {
	if stored != r.acknowledged {
		return r.lost(stored)
	}
	return nil
}

func (r *record) lost(stored fingerprint) error {
	return fmt.Errorf("a write of %s was lost: the store has %+v, but acknowledged %+v", r.key, stored, r.acknowledged)
}
