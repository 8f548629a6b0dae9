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

// leaseID returns the ID in the path.
func (c *Call) leaseID() (int64, error) {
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

func (c *Call) grantLease() error {
	var ttl time.Duration
	body, err := c.readObject(map[string]any{"ttl": &ttl}, "ttl")
	if err != nil {
		return err
	}
	res, err := c.execute(kv.Command{Op: kv.OpGrant, TTL: ttl, IdempotencyKey: c.idempotencyKey(body)})
	if err != nil {
		return err
	}
	c.w.Header()["Location"] = []string{"/v1/leases/" + strconv.FormatInt(res.Lease.ID, 10)}
	c.writeLease(http.StatusCreated, &replica.LeaseInfo{Lease: *res.Lease, Remaining: res.Lease.TTL})
	return nil
}

func (c *Call) getLease() error {
	id, err := c.leaseID()
	if err != nil {
		return err
	}

	var info replica.LeaseInfo
	err = c.req.Read(func(ctx context.Context) (err error) {
		info, err = c.lease(ctx, id, c.read)
		return err
	})
	if err != nil {
		return err
	}

	info.Keys, err = c.req.ReadLease(&info.Lease, info.Keys)
	if err != nil {
		return err
	}
	if err := c.coverResponse(keysBytes(info.Keys)); err != nil {
		return err
	}
	c.writeLease(http.StatusOK, &info)
	return nil
}

func (c *Call) lease(ctx context.Context, id int64, o frontend.ReadOptions) (replica.LeaseInfo, error) {
	page, _, err := c.api.backend.Leases(ctx, id, 1, o)
	if err != nil {
		return replica.LeaseInfo{}, err
	}
	if len(page) == 0 || page[0].ID != id {
		return replica.LeaseInfo{}, errs.LeaseNotFound
	}
	return page[0], nil
}

// listLeases returns one page. The query option after is the ID of the last lease on the previous page.
func (c *Call) listLeases() error {
	from := kv.MinLeaseID
	if c.opt.has(optAfter) {
		after, ok := kvjson.ParseLeaseID(c.opt.after)
		if !ok || after == math.MaxInt64 { // no page follows the highest ID
			return badRequest("query option after: invalid cursor " + errs.Quote(c.opt.after) +
				"; pass `next` from the previous response unchanged")
		}
		from = after + 1
	}

	var page []replica.LeaseInfo
	var more bool
	err := c.req.Read(func(ctx context.Context) (err error) {
		page, more, err = c.api.backend.Leases(ctx, from, cmp.Or(c.opt.limit, defaultLimit), c.read)
		return err
	})
	if err != nil {
		return err
	}

	var held int64
	for i := range page {
		held += listedBytes + keysBytes(page[i].Keys)
	}
	if err := c.coverResponse(held); err != nil {
		return err
	}

	p := c.startPieces(headerJSON) // for an api.LeaseList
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

// keepLeaseAlive returns the lease after its renewal. Its keys are not part of the command's result. They are read
// afterwards, and omitted if large responses have reached their limit, because renewing a lease must always work.
func (c *Call) keepLeaseAlive() error {
	id, err := c.leaseID()
	if err != nil {
		return err
	}
	var ttl time.Duration // zero keeps the current TTL
	body, err := c.readObject(map[string]any{"ttl": &ttl}, "")
	if err != nil {
		return err
	}
	res, err := c.execute(kv.Command{Op: kv.OpKeepAlive, Lease: id, TTL: ttl, IdempotencyKey: c.idempotencyKey(body)})
	if err != nil {
		return err
	}

	info := replica.LeaseInfo{Lease: *res.Lease, Remaining: res.Lease.TTL}
	// The command has been applied on this member, so a local read is up to date. An error means that the lease has
	// ended since, together with its keys.
	ctx, cancel := c.req.WithDeadline()
	defer cancel()
	now, err := c.lease(ctx, id, frontend.ReadOptions{Consistency: frontend.Stale})
	if err == nil && c.reserveResponse(keysBytes(now.Keys), false) == nil {
		info.Keys = c.req.Readable(now.Keys)
	}
	c.writeLease(http.StatusOK, &info)
	return nil
}

func (c *Call) revokeLease() error {
	id, err := c.leaseID()
	if err != nil {
		return err
	}
	res, err := c.execute(kv.Command{Op: kv.OpRevoke, Lease: id, IdempotencyKey: c.idempotencyKey(nil)})
	if err != nil {
		return err
	}
	c.writeDeleted(&res)
	return nil
}

func (c *Call) writeLease(status int, l *replica.LeaseInfo) {
	p := c.startPieces(headerJSON)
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
