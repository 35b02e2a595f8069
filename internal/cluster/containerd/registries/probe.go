package registries

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/http"
	"net/url"
	"path"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

const (
	probeTimeout = 30 * time.Second // for each host
	// acceptedMediaTypes lists all manifest types, because registries return 404 for a manifest whose type is not in the
	// Accept header.
	acceptedMediaTypes = types.OCIImageIndex + ", " + types.OCIManifestSchema1 + ", " + types.DockerManifestList + ", " +
		types.DockerManifestSchema2 + ", */*"
)

// pullProbe is one HTTP request of an image pull, which Diagnose repeats.
type pullProbe struct {
	method               string
	registry, repository string // such as docker.io and library/nginx
	objectPath           string // manifests/REFERENCE or blobs/DIGEST
	login                authn.Basic
}

// requestURL returns the URL that containerd would request from a host.
func (p pullProbe) requestURL(h host) (*url.URL, error) {
	origin := p.registry
	if origin == "docker.io" {
		origin = "registry-1.docker.io"
	}

	h.url = cmp.Or(h.url, "https://"+origin+"/v2")
	base, err := h.parseURL()
	if err != nil {
		return nil, err
	}
	if !h.OverridePath && path.Base(base.Path) != "v2" {
		base.Path += "/v2"
	}

	u := &url.URL{Scheme: base.Scheme, Host: base.Host, Path: path.Join("/", base.Path, p.repository, p.objectPath)}
	// The parameter ns tells a mirror which registry the image is from.
	if u.Host != origin {
		u.RawQuery = "ns=" + url.QueryEscape(p.registry)
	}
	return u, nil
}

// send sends the request to a host, and returns nil if the host serves the object. It does not read the body.
func (p pullProbe) send(ctx context.Context, h host) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	u, err := p.requestURL(h)
	if err != nil {
		return err
	}

	roots, err := x509.SystemCertPool()
	if err != nil {
		return err
	}
	roots.AppendCertsFromPEM(h.caPEM)

	// containerd requires neither TLS nor a valid certificate from a registry on localhost.
	isLocalhost := h.url == "" && (u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback())
	direct := &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DisableKeepAlives:   true,
		TLSHandshakeTimeout: probeTimeout,
		TLSClientConfig: &tls.Config{
			RootCAs:            roots,
			Certificates:       h.certificates,
			InsecureSkipVerify: isLocalhost || (h.SkipVerify != nil && *h.SkipVerify),
		},
	}

	inner := headerTransport{next: direct, header: http.Header{}, server: u}
	for key, list := range h.Header {
		inner.header[key] = list
	}

	client := &http.Client{Transport: inner}
	request := &http.Request{Method: p.method, URL: u, Header: http.Header{"Accept": {string(acceptedMediaTypes)}}}
	response, err := client.Do(request.Clone(ctx))
	// For localhost, fall back to plain HTTP if the server speaks no TLS, or if the default HTTPS port fails.
	if isLocalhost && (errors.Is(err, http.ErrSchemeMismatch) || (err != nil && u.Port() == "")) {
		u.Scheme = "http"
		response, err = client.Do(request.Clone(ctx))
	}

	// Answer an authentication challenge, and try once more.
	if err == nil && response.StatusCode == http.StatusUnauthorized {
		client.Transport, err = p.authorize(ctx, inner, response)
		if err != nil {
			return err
		}
		response, err = client.Do(request.Clone(ctx))
	}

	if err != nil {
		return err
	}
	defer response.Body.Close()

	return transport.CheckError(response, http.StatusOK)
}

// authorize answers the authentication challenge in a 401 response. It closes the response, and returns a transport
// that adds the credentials to each request.
func (p pullProbe) authorize(
	ctx context.Context, inner headerTransport, refusal *http.Response,
) (http.RoundTripper, error) {
	// transport.Ping parses the challenge from the replayed response. It must send no real request, because it would
	// ignore the configured scheme and path.
	challenge, err := transport.Ping(ctx, name.Registry{}, replayTransport{refusal})
	if err != nil {
		return nil, err
	}

	server, err := name.NewRegistry(refusal.Request.URL.Host)
	if err != nil {
		return nil, err
	}

	// Send the login and the configured headers to the token server only if the challenge came from the registry host.
	tokenTransport := headerTransport{next: inner.next}
	if !inner.isSameServer(refusal.Request.URL) { // never send credentials to a redirect target
		p.login = authn.Basic{}
	} else if realm, err := url.Parse(challenge.Parameters["realm"]); err == nil {
		tokenTransport = headerTransport{next: inner.next, header: inner.header, server: realm}
	}

	// Do not use transport.FromToken: it would send the credentials over plain HTTP too, and would answer challenges from
	// other hosts.
	credentials := &http.Request{Header: http.Header{}}
	if strings.EqualFold(challenge.Scheme, "bearer") {
		scope := cmp.Or(challenge.Parameters["scope"], "repository:"+p.repository+":pull")
		token, err := transport.Exchange(ctx, server, &p.login, tokenTransport, []string{scope}, challenge)
		if err != nil {
			return nil, err
		}
		credentials.Header.Set("Authorization", "Bearer "+cmp.Or(token.AccessToken, token.Token))
	} else if p.login != (authn.Basic{}) {
		credentials.SetBasicAuth(p.login.Username, p.login.Password)
	}
	return headerTransport{next: inner, header: credentials.Header, server: refusal.Request.URL}, nil
}

// headerTransport is an http.RoundTripper that adds headers to the requests for one server.
type headerTransport struct {
	next   http.RoundTripper
	header http.Header
	server *url.URL // if nil, no headers are added
}

func (t headerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Del("Referer") // the previous URL may contain a signature
	for key, list := range t.header {
		if t.isSameServer(r.URL) && r.Header.Get(key) == "" { // a redirect to another host gets no headers
			r.Header[http.CanonicalHeaderKey(key)] = list
		}
	}
	return t.next.RoundTrip(r)
}

// isSameServer reports whether u has the host of t.server, and either the same scheme or HTTPS.
func (t headerTransport) isSameServer(u *url.URL) bool {
	return t.server != nil && u.Host == t.server.Host && (u.Scheme == t.server.Scheme || u.Scheme == "https")
}

// replayTransport is an http.RoundTripper that returns an existing response instead of sending the request.
type replayTransport struct{ response *http.Response }

func (r replayTransport) RoundTrip(*http.Request) (*http.Response, error) { return r.response, nil }
