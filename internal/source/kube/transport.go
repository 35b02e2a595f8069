package kube

import (
	"fmt"
	"net/http"
	"net/url"

	"k8s.io/client-go/rest"
)

// UserTransport returns the URL of the API server, and a transport with the same credentials as NewUserClient. It is
// for requests that client-go does not support. The transport uses HTTP/1.1, so that connections can be upgraded.
func UserTransport(kubeconfig, context string) (api *url.URL, transport http.RoundTripper, err error) {
	cfg, err := UserConfig(kubeconfig, context)
	if err != nil {
		return nil, nil, err
	}
	cfg.NextProtos = []string{"http/1.1"}

	api, _, err = rest.DefaultServerUrlFor(cfg)
	if err != nil {
		return nil, nil, fmt.Errorf("use the kubeconfig: %w", err)
	}

	transport, err = rest.TransportFor(cfg)
	if err != nil {
		return nil, nil, fmt.Errorf("use the kubeconfig: %w", err)
	}
	return api, transport, nil
}
