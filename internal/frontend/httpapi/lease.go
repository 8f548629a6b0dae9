package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net/http"
	"strconv"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/kvjson"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
)

// leaseCall is a request for /v1/leases.
type leaseCall struct {
	req   *frontend.Request
	opt   *options
	body  *requestBody
	exec  *executor
	out   *response
	store frontend.Store
}

func newLeaseCall(c *Call) leaseCall {
	return leaseCall{req: &c.req, opt: &c.opt, body: &c.body, exec: &c.exec, out: &c.out, store: c.api.backend}
}

// id returns the ID in the path.
func (c leaseCall) id() (int64, error) {
	id, ok := kvjson.ParseLeaseID(c.req.Target)
	if !ok {
		return 0, &errs.Error{
			Err:    errs.BadRequest,
			Detail: "invalid lease ID " + errs.Quote(c.req.Target),
			Hint:   "a lease ID is a decimal number without leading zeros, as returned by POST /v1/leases",
		}
	}
	return id, nil
}

func (c leaseCall) grant() error {
	var ttl time.Duration
	body, err := c.body.readObject(map[string]any{"ttl": &ttl}, "ttl")
	if err != nil {
		return err
	}
	res, err := c.exec.execute(kv.Command{Op: kv.OpGrant, TTL: ttl, IdempotencyKey: c.exec.idempotencyKey(body)})
	if err != nil {
		return err
	}
	c.out.header()["Location"] = []string{"/v1/leases/" + strconv.FormatInt(res.Lease.ID, 10)}
	c.write(http.StatusCreated, &replica.LeaseInfo{Lease: *res.Lease, Remaining: res.Lease.TTL})
	return nil
}

func (c leaseCall) get() error {
	id, err := c.id()
	if err != nil {
		return err
	}

	var info replica.LeaseInfo
	err = c.req.Read(func(ctx context.Context) (err error) {
		info, err = c.find(ctx, id, c.opt.read)
		return err
	})
	if err != nil {
		return err
	}

	info.Keys, err = c.req.ReadLease(&info.Lease, info.Keys)
	if err != nil {
		return err
	}
	if err := c.out.memory.cover(keysBytes(info.Keys)); err != nil {
		return err
	}
	c.write(http.StatusOK, &info)
	return nil
}

func (c leaseCall) find(ctx context.Context, id int64, o frontend.ReadOptions) (replica.LeaseInfo, error) {
	page, _, err := c.store.Leases(ctx, id, 1, o)
	if err != nil {
		return replica.LeaseInfo{}, err
	}
	if len(page) == 0 || page[0].ID != id {
		return replica.LeaseInfo{}, errs.LeaseNotFound
	}
	return page[0], nil
}

// list returns one page. The query option after is the ID of the last lease on the previous page.
func (c leaseCall) list() error {
	from := kv.MinLeaseID
	if c.opt.has(optAfter) {
		after, ok := kvjson.ParseLeaseID(c.opt.text(optAfter))
		if !ok || after == math.MaxInt64 { // no page follows the highest ID
			return badRequest("query option after: invalid cursor " + errs.Quote(c.opt.text(optAfter)) +
				"; pass `next` from the previous response unchanged")
		}
		from = after + 1
	}

	var page []replica.LeaseInfo
	var more bool
	err := c.req.Read(func(ctx context.Context) (err error) {
		page, more, err = c.store.Leases(ctx, from, cmp.Or(c.opt.count(optLimit), defaultLimit), c.opt.read)
		return err
	})
	if err != nil {
		return err
	}

	var held int64
	for i := range page {
		held += listedBytes + keysBytes(page[i].Keys)
	}
	if err := c.out.memory.cover(held); err != nil {
		return err
	}

	p := c.out.startPieces(headerJSON) // for an api.LeaseList
	defer p.done()
	p.buf = append(p.buf, `{"leases":[`...)
	p.elements(len(page), func(i int) { p.lease(&page[i]) })
	p.buf = append(p.buf, ']')
	if more {
		p.buf = fmt.Appendf(p.buf, `,"next":"%d"`, page[len(page)-1].ID)
	}
	p.buf = append(p.buf, '}', '\n')
	return nil
}

// keysBytes returns the memory that a response keeps for the keys of a lease.
func keysBytes(keys []string) (n int64) {
	for _, key := range keys {
		n += int64(len(key)) + listedBytes/8
	}
	return n
}

// keepAlive returns the lease after its renewal. Its keys are not part of the command's result. They are read
// afterwards, and omitted if large responses have reached their limit, because renewing a lease must always work.
func (c leaseCall) keepAlive() error {
	id, err := c.id()
	if err != nil {
		return err
	}
	var ttl time.Duration // zero keeps the current TTL
	body, err := c.body.readObject(map[string]any{"ttl": &ttl}, "")
	if err != nil {
		return err
	}
	command := kv.Command{Op: kv.OpKeepAlive, Lease: id, TTL: ttl, IdempotencyKey: c.exec.idempotencyKey(body)}
	res, err := c.exec.execute(command)
	if err != nil {
		return err
	}

	info := replica.LeaseInfo{Lease: *res.Lease, Remaining: res.Lease.TTL}
	// The command has been applied on this member, so a local read is up to date. An error means that the lease has
	// ended since, together with its keys.
	ctx, cancel := c.req.WithDeadline()
	defer cancel()
	now, err := c.find(ctx, id, frontend.ReadOptions{Consistency: frontend.Stale})
	if err == nil && c.out.memory.tryReserve(keysBytes(now.Keys)) {
		info.Keys = c.req.Readable(now.Keys)
	}
	c.write(http.StatusOK, &info)
	return nil
}

func (c leaseCall) revoke() error {
	id, err := c.id()
	if err != nil {
		return err
	}
	res, err := c.exec.execute(kv.Command{Op: kv.OpRevoke, Lease: id, IdempotencyKey: c.exec.idempotencyKey(nil)})
	if err != nil {
		return err
	}
	c.out.writeDeleted(&res)
	return nil
}

func (c leaseCall) write(status int, l *replica.LeaseInfo) {
	p := c.out.startPieces(headerJSON)
	p.status = status
	p.lease(l)
	p.buf = append(p.buf, '\n')
	p.done()
}

// lease appends an api.Lease one key at a time, because etcd's API accepts keys of a megabyte.
func (p *pieces) lease(l *replica.LeaseInfo) {
	p.buf = fmt.Appendf(p.buf, `{"id":"%d","ttl":"%v","remaining":"%v","keys":`, l.ID, l.TTL, l.Remaining)
	p.textNames(l.Keys)
	p.buf = fmt.Appendf(p.buf, `,"key_count":%d`, l.Lease.Keys)
	p.binaryNames("keys_b64", l.Keys)
	p.buf = append(p.buf, '}')
}
