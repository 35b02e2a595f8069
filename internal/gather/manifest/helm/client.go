package helm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"strings"
	"syscall"
	"time"
)

// AnyHost, as an entry in the list of allowed hosts, permits downloads from all public addresses. Any other entry is a
// host name, which may include a port or a "*" wildcard.
const AnyHost = "*"

const downloadTimeout = 2 * time.Minute

// client sends HTTP requests without the user's credentials, and only to the allowed hosts, even after redirects.
type client struct {
	ctx                   context.Context
	allowedHosts          []string
	unrestrictedTransport *http.Transport // for explicitly allowed hosts, and for proxies
	publicOnlyTransport   *http.Transport // for AnyHost; connects only to public addresses
}

func newClient(ctx context.Context, hosts []string) *client {
	dialer := net.Dialer{Control: func(_, address string, _ syscall.RawConn) error {
		a, _ := netip.ParseAddrPort(address)
		return checkPublic(a.Addr())
	}}
	return &client{
		ctx:                   ctx,
		allowedHosts:          hosts,
		unrestrictedTransport: &http.Transport{Proxy: http.ProxyFromEnvironment},
		publicOnlyTransport:   &http.Transport{DialContext: dialer.DialContext},
	}
}

func checkPublic(a netip.Addr) error {
	a = a.Unmap()
	if !a.IsGlobalUnicast() || a.IsPrivate() || netip.MustParsePrefix("100.64.0.0/10").Contains(a) {
		return fmt.Errorf("%s is no public address; to allow it, name its host in --helm-download", a)
	}
	return nil
}

// transportFor returns the transport to use for a URL, or an error if its host is not allowed.
func (c *client) transportFor(u *url.URL) (t *http.Transport, err error) {
	if strings.Contains(u.Host, "%") { // an IPv6 zone could be crafted to match a wildcard
		return nil, errors.New("its host has a zone")
	}

	// A host that is allowed by name may have a private address, even if the list also contains AnyHost.
	for _, host := range c.allowedHosts {
		nameMatches, _ := path.Match(strings.ToLower(host), strings.ToLower(u.Hostname()))
		if host == AnyHost {
			t = c.publicOnlyTransport
		} else if nameMatches || strings.EqualFold(host, u.Host) {
			return c.unrestrictedTransport, nil
		}
	}

	if t == nil {
		return nil, fmt.Errorf("--helm-download does not name the host %s", u.Hostname())
	}
	// Only AnyHost matched, so the address must be public. Check a literal IP address here, because the dialer's check
	// does not run for a request through an HTTP proxy.
	if a, err := netip.ParseAddr(u.Hostname()); err == nil && checkPublic(a) != nil {
		return nil, checkPublic(a)
	}
	// an HTTP proxy resolves the name, so the address cannot be checked
	if proxy, _ := c.unrestrictedTransport.Proxy(&http.Request{URL: u}); proxy != nil {
		return c.unrestrictedTransport, nil
	}
	return t, nil
}

// RoundTrip implements http.RoundTripper. It enforces the allowed hosts and limits the size of the response.
func (c *client) RoundTrip(r *http.Request) (*http.Response, error) {
	t, err := c.transportFor(r.URL)
	if err != nil {
		return nil, err
	}

	r = r.Clone(r.Context())
	r.Header.Del("Referer") // after a redirect, it could leak a token in the repository URL
	resp, err := t.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	// net/http's error would quote an invalid Location, which may contain a token
	if _, err := url.Parse(resp.Header.Get("Location")); err != nil {
		resp.Header.Del("Location")
	}

	resp.Body = http.MaxBytesReader(nil, resp.Body, maxBytes)
	return resp, nil
}

// get returns the body of a URL. Its errors omit the URL, which may contain a token.
func (c *client) get(u *url.URL, header http.Header) ([]byte, error) {
	request := (&http.Request{Method: http.MethodGet, URL: u, Header: header}).WithContext(c.ctx)
	httpClient := &http.Client{Transport: c, Timeout: downloadTimeout}
	resp, err := httpClient.Do(request)
	if err != nil {
		return nil, errors.Unwrap(err)
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return nil, statusError(u, resp.StatusCode)
	}
	return io.ReadAll(resp.Body)
}

func statusError(u *url.URL, status int) error {
	return fmt.Errorf("%s answers with status %d", u.Host, status)
}
