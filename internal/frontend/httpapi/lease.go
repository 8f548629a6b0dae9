package httpapi

import (
	"cmp"
	"context"
	"math"
	"net/http"
	"strconv"
	"time"
	"unicode/utf8"

	"pontoon/api"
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
	return c.writeJSON(http.StatusCreated, apiLease(&replica.LeaseInfo{Lease: *res.Lease, Remaining: res.Lease.TTL}))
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
	return c.writeJSON(http.StatusOK, apiLease(&info))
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

	list := api.LeaseList{Leases: make([]api.Lease, len(page))}
	var held int64
	for i := range page {
		list.Leases[i] = apiLease(&page[i])
		held += keysBytes(page[i].Keys)
	}
	if err := c.coverResponse(held); err != nil {
		return err
	}
	if more {
		list.Next = strconv.FormatInt(page[len(page)-1].ID, 10)
	}
	return c.writeJSON(http.StatusOK, list)
}

// keysBytes estimates the size of the keys as JSON.
func keysBytes(keys []string) (n int64) {
	for _, key := range keys {
		n += 2 * int64(len(key))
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
	now, err := c.lease(ctx, id, frontend.ReadOptions{Stale: true})
	if err == nil && c.reserveResponse(keysBytes(now.Keys), false) == nil {
		info.Keys = c.req.Readable(now.Keys)
	}
	return c.writeJSON(http.StatusOK, apiLease(&info))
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

func apiLease(l *replica.LeaseInfo) api.Lease {
	a := api.Lease{
		ID:        l.ID,
		TTL:       l.TTL.String(),
		Remaining: l.Remaining.String(),
		Keys:      []string{},
		KeyCount:  l.Lease.Keys,
	}
	for _, key := range l.Keys {
		if utf8.ValidString(key) {
			a.Keys = append(a.Keys, key)
		} else {
			a.KeysB64 = append(a.KeysB64, []byte(key))
		}
	}
	return a
}
