package api

// Like etcd, a member reveals no keys to GET requests at etcd's client URL. It responds with status 405 and
// ReadWithHeader. The client then repeats the request as a POST request, with ReadOption in its query.
//
// ReadOption is not a header, because a member that does not know it must reject the request. If that member ignored
// the option, a request for the plan of an undo would execute the undo.
const (
	ReadWithHeader = "Kv-Read-With"
	ReadOption     = "method=GET"
)

// DirectProtocol is a name for HTTP/1.1 that the Go client offers in the TLS handshake (ALPN). A proxy does not offer it,
// and its clients cannot make it do so. At etcd's client URL, a member thus knows that a certificate is the sender's own.
const DirectProtocol = "pontoon"
