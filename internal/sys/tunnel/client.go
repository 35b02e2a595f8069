package tunnel

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"slices"
	"time"

	"minato/internal/sys/neterr"
)

// Client connects to Services through the Kubernetes API.
type Client struct {
	API       *url.URL
	Transport http.RoundTripper // authenticates, and speaks HTTP/1.1
}

// responseTimeout must be longer than the server's timeout for connecting to a backend.
const responseTimeout = 30 * time.Second

// Ports lists the ports of a Service.
func (c Client) Ports(ctx context.Context, t Target) (ports []Port, err error) {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()

	res, err := c.post(ctx, t, url.Values{}, http.Header{}, http.StatusOK)
	if err != nil {
		if c.lacksSubresource(ctx) {
			return nil, errors.New("this cluster has no " + Subresource + ", which only `minato up` serves; use " +
				"`kubectl port-forward`")
		}
		return nil, err
	}
	defer res.Body.Close()

	if err := json.NewDecoder(res.Body).Decode(&ports); err != nil {
		return nil, fmt.Errorf("read the ports of the Service: %w", err)
	}
	return ports, nil
}

// Dial connects to a port of a Service. For TCP it returns a portforward.Stream.
func (c Client) Dial(ctx context.Context, t Target) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()

	// Capture the underlying connection, because deadlines cannot be set on a response body.
	var conn net.Conn
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(i httptrace.GotConnInfo) { conn = i.Conn }})

	params := url.Values{"port": {fmt.Sprint(t.Port)}, "protocol": {t.Protocol}}
	header := http.Header{"Connection": {"Upgrade"}, "Upgrade": {upgradeProtocol}}
	res, err := c.post(ctx, t, params, header, http.StatusSwitchingProtocols)
	if err != nil {
		return nil, err
	}

	if t.Protocol == "udp" {
		return newDatagramConn(upgradedConn{conn, res.Body}), nil
	}
	return upgradedConn{conn, res.Body}, nil
}

// post sends a request to the Service's connect subresource. Any status other than want becomes an error with the API's
// message.
func (c Client) post(ctx context.Context, t Target, q url.Values, h http.Header, want int) (*http.Response, error) {
	target := c.API.JoinPath("api/v1/namespaces", url.PathEscape(t.Namespace), "services", url.PathEscape(t.Service),
		"connect")
	if t.Node != "" {
		q.Set("node", t.Node)
	}

	target.RawQuery = q.Encode()
	res, err := c.send(ctx, http.MethodPost, target, h)
	if errors.Is(err, io.EOF) || neterr.IsReset(err) { // the API server may be restarting, so retry once
		res, err = c.send(ctx, http.MethodPost, target, h)
	}
	if err != nil || res.StatusCode == want {
		return res, err
	}
	defer res.Body.Close()

	// Use the message of the Kubernetes Status in the body. If there is none, the default text stays.
	status := struct {
		Message string `json:"message"`
	}{"the API answers " + res.Status}

	_ = json.NewDecoder(io.LimitReader(res.Body, 64<<10)).Decode(&status) // a proxy may answer with another format
	if res.StatusCode == http.StatusForbidden {
		status.Message += "; ask for the right to create " + Subresource +
			", which the roles minato:connect, edit and admin have"
	}
	return nil, errors.New(status.Message)
}

func (c Client) send(ctx context.Context, method string, at *url.URL, h http.Header) (res *http.Response, err error) {
	req, err := http.NewRequestWithContext(ctx, method, at.String(), nil)
	if err == nil {
		req.Header = h
		res, err = c.Transport.RoundTrip(req)
	}
	if err != nil {
		return nil, fmt.Errorf("ask the API at %s: %w", c.API, err)
	}
	return res, nil
}

// lacksSubresource asks API discovery whether the cluster lacks services/connect. A failed request does not show that,
// because RBAC answers 403 for unknown resources too.
func (c Client) lacksSubresource(ctx context.Context) bool {
	res, err := c.send(ctx, http.MethodGet, c.API.JoinPath("api/v1"), http.Header{})
	if err != nil {
		return false
	}
	defer res.Body.Close()

	type resource struct {
		Name string `json:"name"`
	}
	var list struct {
		Resources []resource `json:"resources"`
	}
	return res.StatusCode == http.StatusOK && json.NewDecoder(res.Body).Decode(&list) == nil &&
		!slices.Contains(list.Resources, resource{Subresource})
}
