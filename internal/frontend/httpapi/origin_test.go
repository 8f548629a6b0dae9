package httpapi

import "pontoon/api"

// originRows has requests of web pages. Only the console of a member may change anything, and read responses.
func originRows() []contractRow {
	return []contractRow{
		{
			method: "POST", target: "/4", headers: "Sec-Fetch-Site: cross-site\r\n", body: "http://h:4", status: 403,
			code: api.CodeCrossOrigin,
		},
		{
			method: "POST", target: "/4", headers: "Sec-Fetch-Site: same-site\r\n", body: "http://h:4", status: 403,
			code: api.CodeCrossOrigin,
		},
		{
			method: "PUT", target: "/k", headers: "Origin: http://evil.example\r\n", body: "x", status: 403,
			code: api.CodeCrossOrigin,
		},
		{method: "DELETE", target: "/v1/kv/k", headers: "Origin: null\r\n", status: 403, code: api.CodeCrossOrigin},
		{
			method: "POST", target: "/v1/leader", headers: "Origin: http://pontoon.evil\r\n", body: `{"to":1}`, status: 403,
			code: api.CodeCrossOrigin,
		},
		{method: "PUT", target: "/k", headers: "Origin: http://pontoon\r\n", body: "x", status: 204, call: `put "k"="x"`},
		{
			method: "PUT", target: "/k", headers: "Sec-Fetch-Site: same-origin\r\n", body: "x", status: 204, call: `put "k"="x"`,
		},
		{
			method: "GET", target: "/k", headers: "Origin: http://evil.example\r\nSec-Fetch-Site: cross-site\r\n", status: 200,
			want: []string{"Access-Control-Allow-Origin:"}, text: "value", call: `get "k"`,
		},
		// The console of another member may.
		{
			method: "PUT", target: "/k", headers: "Origin: http://h:2\r\nSec-Fetch-Site: cross-site\r\n", body: "x", status: 204,
			want: []string{"Access-Control-Allow-Origin: http://h:2"}, call: `put "k"="x"`,
		},
		{
			method: "OPTIONS", target: "/v1/kv/k", headers: "Origin: http://h:2\r\n", status: 200,
			want: []string{"Access-Control-Allow-Origin: http://h:2", "Access-Control-Allow-Methods: GET, PUT, POST, DELETE"},
		},
	}
}
