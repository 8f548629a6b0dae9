package httpapi

import (
	"net/http"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend"
)

// deleteCall is a request to delete a key or a range of keys.
type deleteCall struct {
	req  *frontend.Request
	opt  *options
	exec *executor
	out  *response
}

func newDeleteCall(c *Call) deleteCall {
	return deleteCall{req: &c.req, opt: &c.opt, exec: &c.exec, out: &c.out}
}

func (c deleteCall) deleteKey() error {
	key, err := targetKey(c.req)
	if err != nil {
		return err
	}
	command := kv.Command{Op: kv.OpDelete, Key: key, If: c.opt.check, IdempotencyKey: c.exec.idempotencyKey(nil)}
	res, err := c.exec.execute(command)
	if err != nil {
		return err
	}
	if res.Existed {
		res.Deleted = 1
	}
	c.out.writeDeleted(&res)
	return nil
}

// deleteRange deletes the keys of a span at one revision. Deleting all keys requires all=true, because a script with an
// empty variable sends prefix= too.
func (c deleteCall) deleteRange() error {
	everything := c.opt.span == (record.Span{})
	switch {
	case everything && !c.opt.isOn(optAll):
		return &errs.Error{
			Err:         errs.BadRequest,
			Detail:      "refusing to delete all keys: prefix, start or end is missing",
			Hint:        "set one of them, or use all=true to delete all keys",
			CommandHint: "select the keys with a --prefix that is not empty",
		}
	case !everything && c.opt.isOn(optAll):
		return badRequest("query option all cannot be combined with prefix, start or end")
	}

	command := kv.Command{Op: kv.OpDeleteRange, Span: c.opt.span, IdempotencyKey: c.exec.idempotencyKey(nil)}
	res, err := c.exec.execute(command)
	if err != nil {
		return err
	}
	c.out.setRevision(res.Revision)
	return c.out.writeJSON(http.StatusOK, api.Deleted{Deleted: res.Deleted, Revision: res.Revision})
}
