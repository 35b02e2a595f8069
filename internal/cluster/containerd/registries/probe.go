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
	// acceptedMediaTypes lists the types of manifests, because registries answer 404 for one whose type is not named.
	acceptedMediaTypes = types.OCIImageIndex + ", " + types.OCIManifestSchema1 + ", " + types.DockerManifestList + ", " +
		types.DockerManifestSchema2 + ", */*"
)

// probe is one request of a pull.
type probe struct {
	method               string
	registry, repository string // such as docker.io and library/nginx
	object               string // manifests/REFERENCE or blobs/DIGEST
	login                authn.Basic
}

// requestURL returns the URL of the request at a host.
func (p probe) requestURL(h host) (*url.URL, error) {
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

	u := &url.URL{Scheme: base.Scheme, Host: base.Host, Path: path.Join("/", base.Path, p.repository, p.object)}
	if u.Host != origin {
		u.RawQuery = "ns=" + url.QueryEscape(p.registry)
	}
	return u, nil
}

// send returns nil if a host serves the object. It does not read the object.
func (p probe) send(ctx context.Context, h host) error {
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
	// containerd needs neither TLS nor a valid certificate from a registry on this machine.
	local := h.url == "" && (u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback())
	direct := &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DisableKeepAlives:   true,
		TLSHandshakeTimeout: probeTimeout,
		TLSClientConfig: &tls.Config{
			RootCAs:            roots,
			Certificates:       h.certificates,
			InsecureSkipVerify: local || (h.SkipVerify != nil && *h.SkipVerify),
		},
	}

	inner := headerTransport{direct, http.Header{}, u}
	for key, list := range h.Header {
		inner.header[key] = list
	}

	client := &http.Client{Transport: inner}
	request := &http.Request{Method: p.method, URL: u, Header: http.Header{"Accept": {string(acceptedMediaTypes)}}}
	response, err := client.Do(request.Clone(ctx))
	if local && (errors.Is(err, http.ErrSchemeMismatch) || (err != nil && u.Port() == "")) {
		u.Scheme = "http"
		response, err = client.Do(request.Clone(ctx))
	}

	if err == nil && response.StatusCode == http.StatusUnauthorized {
		if client.Transport, err = p.authorize(ctx, inner, response); err != nil {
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

// authorize closes a response with the status 401, and returns a transport that meets its challenge.
func (p probe) authorize(ctx context.Context, inner headerTransport, refusal *http.Response) (http.RoundTripper, error) {
	// Ping only parses the challenge here. A real ping would ignore the scheme and the path of the settings.
	challenge, err := transport.Ping(ctx, name.Registry{}, replayTransport{refusal})
	if err != nil {
		return nil, err
	}

	server, err := name.NewRegistry(refusal.Request.URL.Host)
	if err != nil {
		return nil, err
	}

	toRealm := headerTransport{next: inner.next}
	if !inner.isSameServer(refusal.Request.URL) { // no credentials are for the target of a redirect
		p.login = authn.Basic{}
	} else if realm, err := url.Parse(challenge.Parameters["realm"]); err == nil {
		toRealm = headerTransport{inner.next, inner.header, realm}
	}

	// transport.FromToken would send these over plain HTTP too, and would meet the challenges of other hosts.
	credentials := &http.Request{Header: http.Header{}}
	if strings.EqualFold(challenge.Scheme, "bearer") {
		scope := cmp.Or(challenge.Parameters["scope"], "repository:"+p.repository+":pull")
		token, err := transport.Exchange(ctx, server, &p.login, toRealm, []string{scope}, challenge)
		if err != nil {
			return nil, err
		}
		credentials.Header.Set("Authorization", "Bearer "+cmp.Or(token.AccessToken, token.Token))
	} else if p.login != (authn.Basic{}) {
		credentials.SetBasicAuth(p.login.Username, p.login.Password)
	}
	return headerTransport{inner, credentials.Header, refusal.Request.URL}, nil
}

// headerTransport adds headers to the requests for one server.
type headerTransport struct {
	next   http.RoundTripper
	header http.Header
	server *url.URL // nil: none
}

func (t headerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Del("Referer") // it may be a signed URL
	for key, list := range t.header {
		if t.isSameServer(r.URL) && r.Header.Get(key) == "" { // a redirect to another host gets none
			r.Header[http.CanonicalHeaderKey(key)] = list
		}
	}
	return t.next.RoundTrip(r)
}

// isSameServer reports whether a URL is at the server. A redirect may upgrade to HTTPS.
func (t headerTransport) isSameServer(u *url.URL) bool {
	return t.server != nil && u.Host == t.server.Host && (u.Scheme == t.server.Scheme || u.Scheme == "https")
}

// replayTransport answers a request with a response that has already arrived.
type replayTransport struct{ response *http.Response }

func (r replayTransport) RoundTrip(*http.Request) (*http.Response, error) { return r.response, nil }
