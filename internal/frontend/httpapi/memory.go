package httpapi

import (
	"context"
	"net/http"
	"strconv"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/fairshare"
)

// smallResponse is the size up to which responses are not limited, because a client's socket can hold as much.
const smallResponse = 64 << 10

// responseMemory counts what a large response keeps in memory until the client has read it: values, which a later write
// would free, and the entries of pages. It does not count the encoded data, of which each response holds only one
// piece.
type responseMemory struct {
	w     http.ResponseWriter // for its write deadline
	req   *frontend.Request
	store frontend.Store
	slots *admission   // decides whether a read may wait
	body  *requestBody // likewise

	reserved int64           // bytes in Memory.Responses, from reserve and count
	claim    fairshare.Claim // the reservation of a read, from cover and await
	pin      *frontend.Pin   // nil until the response refers to old data
}

// tryReserve reserves n bytes until the request ends, and reports whether they were free. Reads use cover instead.
func (m *responseMemory) tryReserve(n int64) bool {
	if n <= 0 || m.reserved+n <= smallResponse {
		return true
	}
	if !m.req.Limits.Memory.Responses.TryReserve(m.req.Principal(), n) {
		return false
	}
	m.reserved += n
	return true
}

// reserve is like tryReserve, but waits for free memory until the request's deadline. Meanwhile the request holds
// little itself: one value, and no slot.
func (m *responseMemory) reserve(n int64) error {
	if m.tryReserve(n) {
		return nil
	}
	ctx, cancel := m.req.WithDeadline()
	defer cancel()
	pin := frontend.NewPin(m.store, m.req.Limits, cancel).Begin()
	defer pin.Release()
	if m.req.Limits.Memory.Responses.Reserve(ctx, m.req.Principal(), n) != nil {
		return m.limitError()
	}
	m.reserved += n
	return nil
}

// count is reserve for the result of a command, which can no longer be rejected. Check that the budget has room before
// the command is proposed.
func (m *responseMemory) count(n int64) {
	if n > smallResponse {
		m.req.Limits.Memory.Responses.Force(m.req.Principal(), n)
		m.reserved += n
	}
}

// await is like cover, but waits without a deadline. The request must hold no response memory.
func (m *responseMemory) await(n int64) error {
	ctx, cancel := context.WithCancel(m.req.Context)
	defer cancel()
	pin := frontend.NewPin(m.store, m.req.Limits, cancel).Begin()
	defer pin.Release()
	limits := m.req.Limits
	return m.claim.Await(ctx, &limits.Memory.Responses, m.req.Principal(), n, limits.Refusals)
}

// cover raises the reservation for a read's response to n bytes, until the request ends. It does not wait: the
// caller must return the error to readReserved.
func (m *responseMemory) cover(n int64) error {
	if n <= smallResponse || m.claim.Cover(&m.req.Limits.Memory.Responses, m.req.Principal(), n) {
		return nil
	}
	return m.limitError()
}

// coverResult is like cover, for a response that can be of any size and is built as a whole. Call it before the
// response is built. It fails for good above frontend.Limits.MaxResult, with the given advice.
func (m *responseMemory) coverResult(n int64, advice string) error {
	if most := m.req.Limits.MaxResult(); n > most {
		return &errs.Error{
			Err:    errs.ReadsTooMuch,
			Detail: "the response needs more than the limit of " + strconv.FormatInt(most, 10) + " bytes",
			Hint:   advice + ", or give the member more memory",
		}
	}
	return m.cover(n)
}

// readReserved calls read, which must keep no data and send nothing if it fails. If it has failed in cover,
// readReserved waits for the memory until the request's deadline, and calls it again.
func (m *responseMemory) readReserved(read func() error) error {
	err := read()
	if !m.claim.MustWait() {
		return err
	}
	if !m.readMayWait() {
		return errs.LimitWaiters.Wrap(m.limitError())
	}

	ctx, cancel := m.req.WithDeadline()
	defer cancel()
	for m.claim.MustWait() {
		if m.claim.Wait(ctx) != nil {
			return m.limitError()
		}
		err = read()
	}
	return err
}

// readMayWait is like admission.mayWait, but also considers the memory that a large body holds, and the limits of
// etcd's port.
func (m *responseMemory) readMayWait() bool {
	if m.body.reserved > 0 && !m.req.Limits.Memory.Requests.MayWait(m.req.Principal()) {
		return false
	}
	return m.slots.mayWait() && m.req.MayWaitOnPort()
}

// pinData must be called before a response waits for the client while it refers to the store's data.
func (m *responseMemory) pinData() {
	if m.pin == nil {
		m.pin = frontend.NewPin(m.store, m.req.Limits, m.interruptWrite)
	}
	m.pin.Begin()
}

// interruptWrite interrupts a blocked write, and makes all later ones fail.
func (m *responseMemory) interruptWrite() {
	_ = http.NewResponseController(m.w).SetWriteDeadline(time.Unix(1, 0)) // fails only in tests
}

// release undoes reserve, cover and pinData.
func (m *responseMemory) release() {
	m.pin.Release()
	m.claim.Release()
	if m.reserved > 0 {
		m.req.Limits.Memory.Responses.Release(m.req.Principal(), m.reserved)
		m.reserved = 0
	}
}

func (m *responseMemory) limitError() error {
	return &errs.Error{
		Err: errs.LimitResponseMemory.Reached(),
		Detail: "responses on this member have reached the limit of " +
			strconv.FormatInt(m.req.Limits.Memory.Responses.Limit, 10) + " bytes",
	}
}

// listedBytes is the size of an entry on a page, in addition to its key and value.
const listedBytes = 128

func pageBytes(p *kv.Page) int64 {
	n := entriesBytes(p.Items)
	for _, s := range p.Prefixes {
		n += int64(len(s)) + listedBytes/8
	}
	return n
}

func entriesBytes(items []record.Entry) (n int64) {
	for i := range items {
		n += int64(len(items[i].Key)+len(items[i].Value)) + listedBytes
	}
	return n
}
