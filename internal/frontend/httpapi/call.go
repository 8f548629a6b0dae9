package httpapi

import (
	"cmp"
	"net/http"
	"slices"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/access"
	"pontoon/internal/frontend/conns"
)

// Call is a request in progress. It takes the request to its handler, and owns the parts that every request needs. Each
// kind of request has a type of its own, such as leaseCall or watchStream, which gets only the parts that it uses.
//
// The exported methods are the steps of the handlers for raftexample's calls; see kv.go and classic.go.
type Call struct {
	api        *httpAPI
	r          *http.Request
	route      *route
	start      time.Time
	onEtcdPort bool // see etcdport.go
	awaited    bool // the request is a restore into a closed cluster; see checkOpen

	req   frontend.Request // Target is {key}, {name} or {id}, percent-encoded, or the member in the body
	opt   options
	slots admission
	body  requestBody
	exec  executor
	out   response
}

// newCall connects the parts of a request.
func (a *httpAPI) newCall(w http.ResponseWriter, r *http.Request) *Call {
	ctx := r.Context()
	c := &Call{api: a, r: r, route: &otherRoute, start: time.Now(), onEtcdPort: ctx.Value(etcdPortKey{}) != nil}
	credentials := access.Credentials{
		Authorization: r.Header["Authorization"],
		TLS:           conns.TLSState(ctx),
		Addr:          r.RemoteAddr,
		Gateway:       c.onEtcdPort,
	}
	c.req = frontend.Request{
		Caller:   access.Caller{Credentials: credentials, Access: a.access},
		Limits:   &a.limits,
		Context:  ctx,
		Deadline: c.start.Add(a.limits.DefaultTimeout),
		Method:   r.Method,
	}

	req := &c.req
	c.opt = options{r: r, limits: &a.limits, query: r.URL.RawQuery}
	c.slots = admission{shared: &a.sharedSlots, req: req, conn: conns.Of(ctx), isHTTP2: r.ProtoMajor > 1}
	c.body = requestBody{
		w:       w,
		r:       r,
		req:     req,
		buffers: &a.buffers,
		streams: &a.bodyStreams,
		pending: r.ContentLength != 0,
	}
	c.exec = executor{req: req, store: a.backend, opt: &c.opt, out: &c.out, onEtcdPort: c.onEtcdPort}
	c.out = response{w: w, req: req, body: &c.body, buffers: &a.buffers, cluster: a.backend}
	c.out.memory = responseMemory{w: w, req: req, store: a.backend, slots: &c.slots, body: &c.body}
	return c
}

func (a *httpAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var stream *streamWriter // nil for HTTP/1.1
	if r.ProtoMajor > 1 {
		stream = &streamWriter{ResponseWriter: w, deadlines: http.NewResponseController(w)}
		w = stream
	} else if r.TransferEncoding != nil {
		// With a Content-Length as well, net/http would continue with the next request, although a proxy may disagree
		// about where it starts (RFC 9112, section 6.1).
		w.Header().Set("Connection", "close")
	}

	c := a.newCall(w, r)
	defer c.slots.release()
	if stream != nil {
		defer c.slots.reserveStream(r)()
	}
	defer c.finish()

	err := c.serve()
	if err != nil {
		c.fail(err)
	}
	if !c.exec.audited && c.mutates() {
		c.req.Audit(nil, nil, err)
	}
	if c.body.abandoned {
		c.body.linger()
	}
	if stream != nil {
		c.out.beginWait()
		stream.finish()
	}
}

// finish records a call in the metrics, and releases its memory. A panic in the handler counts as status 500.
func (c *Call) finish() {
	status := cmp.Or(c.out.counted, c.out.status, http.StatusInternalServerError) // a handler that panics has none
	took := time.Since(c.start)
	if !c.out.waitingSince.IsZero() {
		took = c.out.waitingSince.Sub(c.start)
	}
	c.api.metrics.observe(c.route, c.r.Method, status, took)
	c.logIfSlow(took)

	c.body.release()
	c.out.memory.release()
}

// serve writes the response, or returns an error without having written anything.
func (c *Call) serve() error {
	path, ok := rawPath(c.r)
	if !ok {
		if slices.Contains(knownMethods, c.r.Method) {
			return badRequest("the request target must be a path that starts with a slash")
		}
		path = "/"
	}
	rt, arg, ok := c.api.find(c.r.Method, path)
	if rt != nil {
		c.route = rt
		c.req.Path = rt.path
		c.req.Target = arg
	}

	if err := c.api.access.CheckHost(c.r.Host); err != nil {
		return err
	}
	if err := c.checkOrigin(); err != nil {
		return err
	}

	unknown := rt == nil || (rt.isClassic() && isReserved(arg))
	switch {
	case c.r.Method == http.MethodOptions: // load balancers send it with any path
		c.out.header()["Allow"] = []string{http.MethodOptions}
		if !unknown {
			c.out.header()["Allow"] = []string{rt.allow}
		}
		c.out.writeHeader(http.StatusOK)
		return nil
	case unknown:
		return c.noSuchPath(path)
	case !ok:
		return c.badMethod()
	case c.onEtcdPort:
		if err := c.checkEtcdPortCall(); err != nil {
			return err
		}
	}
	return c.serveRoute(rt)
}

// serveRoute checks the limits, the options and the client's rights, and then calls the route's handler.
func (c *Call) serveRoute(rt *route) error {
	if !rt.health && !c.slots.beginBusy() {
		return c.tooManyActive()
	}

	if err := c.resolveTarget(); err != nil {
		return err
	}
	if err := c.opt.parse(rt); err != nil {
		return err
	}
	if c.opt.has(optTimeout) {
		c.req.Deadline = c.start.Add(c.opt.duration(optTimeout))
	}
	c.req.Path += c.opt.audited()
	if err := c.checkOpen(); err != nil {
		return err
	}
	if err := c.authorize(); err != nil {
		return err
	}
	if rt.needs != needNothing && !c.isSingleStep() {
		defer c.endWhenRevoked()()
	}

	if !c.slots.beginActive() {
		return c.tooManyActive()
	}
	if !rt.health {
		if err := c.slots.checkStreams(); err != nil {
			return err
		}
	}

	if !c.opt.at.IsZero() && !rt.isUndo() { // an undo also accepts times before the history
		if err := c.resolveTime(); err != nil {
			return err
		}
	}
	if c.mutates() {
		return rt.serve(c)
	}
	return c.out.memory.readReserved(func() error { return rt.serve(c) })
}

// tooManyActive returns the error for a request on a connection that must not become active. It stops counting the
// connection, and does not wait for the body. Otherwise, rejected requests would keep others out.
func (c *Call) tooManyActive() error {
	c.slots.endBusy()
	c.body.skipDrain()
	most := c.api.limits.MaxConns
	return c.slots.limitReached(errs.LimitConnections, most, "active connections (--max-connections)", "")
}

func (c *Call) mutates() bool { return mutates(c.r.Method) }

// mutates reports whether a request with this method may change something.
func mutates(method string) bool { return method != http.MethodGet && method != http.MethodHead }
