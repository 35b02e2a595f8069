package registries

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"strings"
	"time"
)

// Diagnose reports whether a registry, such as docker.io, has settings. The error says what is wrong with them, or
// which of their hosts cannot be reached: containerd 2 hides that behind "not found". Only hosts that the settings name
// are asked, and without credentials.
func (f *Folder) Diagnose(ctx context.Context, name string) (configured bool, problem error) {
	folders := []string{name, defaultFolder} // in containerd's order
	if i := strings.LastIndexByte(name, ':'); i > 0 {
		folders = []string{name[:i] + "_" + name[i+1:] + "_", name, defaultFolder}
	}
	all := readAll(f.Source)
	for _, folder := range folders {
		r, ok := all[folder]
		if !ok {
			continue
		}
		if r.err != nil || f.Containerd1 { // containerd 1.x says "not found" only if every host does
			return true, r.err
		}
		if r.server.url == "" && len(r.server.authorities) > 0 && folder != defaultFolder {
			r.server.url = "https://" + name
		}
		for _, h := range append(r.hosts, r.server) {
			if h.url != "" {
				problem = errors.Join(problem, h.ping(ctx))
			}
		}
		return true, problem
	}
	return false, nil
}

// ping returns an error if the host does not answer over HTTP. Any answer will do.
func (h host) ping(ctx context.Context) error {
	u, err := h.parseURL()
	if err != nil {
		return err
	}
	roots, err := x509.SystemCertPool()
	if err != nil {
		return err
	}
	roots.AppendCertsFromPEM(h.authorities)
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true, TLSClientConfig: &tls.Config{
		RootCAs: roots, Certificates: h.certificates, InsecureSkipVerify: h.SkipVerify != nil && *h.SkipVerify}}
	client := &http.Client{Transport: transport, Timeout: 10 * time.Second,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	request, err := http.NewRequestWithContext(ctx, http.MethodHead, u.Scheme+"://"+u.Host+"/v2/", nil)
	if err != nil {
		return err
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	return response.Body.Close()
}
