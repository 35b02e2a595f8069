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
	// accepted lists the types of manifests, because registries answer 404 for one whose type is not named.
	accepted = types.OCIImageIndex + ", " + types.OCIManifestSchema1 + ", " + types.DockerManifestList + ", " +
		types.DockerManifestSchema2 + ", */*"
)

// probe is one request of a pull.
type probe struct {
	method               string
	registry, repository string // such as docker.io and library/nginx
	object               string // manifests/REFERENCE or blobs/DIGEST
	login                authn.Basic
}

// locate returns the URL of the request at a host.
func (p probe) locate(h host) (*url.URL, error) {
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
	u, err := p.locate(h)
	if err != nil {
		return err
	}
	roots, err := x509.SystemCertPool()
	if err != nil {
		return err
	}
	roots.AppendCertsFromPEM(h.authorities)
	// containerd needs neither TLS nor a valid certificate from a registry on this machine.
	local := h.url == "" && (u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback())
	direct := &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true,
		TLSHandshakeTimeout: probeTimeout, TLSClientConfig: &tls.Config{RootCAs: roots, Certificates: h.certificates,
			InsecureSkipVerify: local || h.SkipVerify != nil && *h.SkipVerify}}
	client := &http.Client{Transport: withHeader{direct, h}}
	request := &http.Request{Method: p.method, URL: u, Header: http.Header{"Accept": {string(accepted)}}}
	response, err := client.Do(request.Clone(ctx))
	if local && (errors.Is(err, http.ErrSchemeMismatch) || err != nil && u.Port() == "") {
		u.Scheme = "http"
		response, err = client.Do(request.Clone(ctx))
	}
	if err == nil && response.StatusCode == http.StatusUnauthorized {
		if !sameOrigin(response.Request.URL, u) { // no credentials are for the target of a redirect
			p.login, client.Transport = authn.Basic{}, withHeader{next: direct}
		}
		if client.Transport, err = p.authorize(ctx, client.Transport, response); err != nil {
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
func (p probe) authorize(ctx context.Context, inner http.RoundTripper,
	refusal *http.Response) (http.RoundTripper, error) {
	// Ping only parses the challenge here. A real ping would ignore the scheme and the path of the settings.
	challenge, err := transport.Ping(ctx, name.Registry{}, replay{refusal})
	if err != nil {
		return nil, err
	}
	server, err := name.NewRegistry(refusal.Request.URL.Host)
	if err != nil {
		return nil, err
	}
	var token *transport.Token
	if strings.EqualFold(challenge.Scheme, "bearer") {
		scope := cmp.Or(challenge.Parameters["scope"], "repository:"+p.repository+":pull")
		if token, err = transport.Exchange(ctx, server, &p.login, inner, []string{scope}, challenge); err != nil {
			return nil, err
		}
		token.Token = cmp.Or(token.AccessToken, token.Token)
	}
	return transport.FromToken(server, &p.login, inner, challenge, token)
}

// withHeader adds the headers of a host's settings, also for its token server, as containerd does.
type withHeader struct {
	next http.RoundTripper
	host host
}

func (w withHeader) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Del("Referer") // it may be a signed URL
	first := r
	for first.Response != nil {
		first = first.Response.Request
	}
	for key, list := range w.host.Header {
		if sameOrigin(first.URL, r.URL) && r.Header.Get(key) == "" { // a redirect to another host gets none
			r.Header[http.CanonicalHeaderKey(key)] = list
		}
	}
	return w.next.RoundTrip(r)
}

func sameOrigin(a, b *url.URL) bool { return a.Scheme == b.Scheme && a.Host == b.Host }

// replay answers a request with a response that has already arrived.
type replay struct{ response *http.Response }

func (r replay) RoundTrip(*http.Request) (*http.Response, error) { return r.response, nil }
