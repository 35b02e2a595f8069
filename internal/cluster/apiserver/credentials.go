package apiserver

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/server/egressselector"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
	kubeletclient "k8s.io/kubernetes/pkg/kubelet/client"

	"minato/internal/cluster/apiserver/pki"
)

// These users authenticate with client certificates from the instance's CA.
const (
	adminUser   = "minato-admin"
	agentUser   = "minato-agent"
	kubeletUser = "kube-apiserver-kubelet-client"
)

// Credentials holds the certificates of the instance, and makes client configurations from them. Its methods are safe
// for concurrent use.
type Credentials struct {
	pki             *pki.Authority
	proxyPKI        *pki.Authority // the CA for requests that are forwarded to aggregated APIs
	servingCert     *servingCertificate
	expiringClients *expiringClients
	loopback        *rest.Config // the API's own client configuration, with all permissions
}

// openCredentials opens the certificate authorities. Call it before the store creates its directory: if that directory
// exists but the CA does not, it warns that the CA was lost.
func openCredentials(cfg Config) (*Credentials, error) {
	dir := filepath.Join(cfg.Dir, "pki")
	authority, err := pki.Open(dir)
	if err != nil {
		return nil, err
	}

	notice := func(text string) {
		cfg.Log.Warn(text)
		if cfg.Notify != nil {
			cfg.Notify(text)
		}
	}
	// A new authority for an existing store means that the old one was lost.
	if _, err := os.Stat(filepath.Join(cfg.Dir, "etcd")); err == nil && authority.Created {
		notice("created a new certificate authority, because " + dir + " had none; all objects stay, but copies of the " +
			"kubeconfig stop working, and running pods that use the API may need a restart")
	}
	if authority.Backdated {
		notice("the certificate authority was not yet valid, so it was signed again with an earlier start; its key stays")
	}

	// Requests that are forwarded to aggregated APIs use a separate authority.
	proxies, err := pki.Open(filepath.Join(dir, "front-proxy"))
	if err != nil {
		return nil, err
	}
	if lifetime := cfg.CertificateLifetime; lifetime != 0 {
		authority.Lifetime, proxies.Lifetime = lifetime, lifetime
	}

	return &Credentials{
		pki:             authority,
		proxyPKI:        proxies,
		servingCert:     &servingCertificate{pki: authority},
		expiringClients: &expiringClients{warnBefore: authority.Lifetime / 4},
	}, nil
}

// PrivilegedConfig returns a client configuration with all permissions. Use it only for components that also have all
// permissions in upstream Kubernetes.
func (c *Credentials) PrivilegedConfig() *rest.Config { return rest.CopyConfig(c.loopback) }

// SchedulerConfig returns a client configuration for system:kube-scheduler.
func (c *Credentials) SchedulerConfig() (*rest.Config, error) {
	return c.clientConfig("scheduler", user.KubeScheduler)
}

// AgentConfig returns a client configuration for the node agents.
func (c *Credentials) AgentConfig() (*rest.Config, error) { return c.clientConfig("agent", agentUser) }

// NodeConfig returns a client configuration for the kubelet of a node.
func (c *Credentials) NodeConfig(node string) (*rest.Config, error) {
	return c.clientConfig("node-"+node, "system:node:"+node, user.NodesGroup)
}

// clientConfig returns a client configuration that authenticates as user with a certificate, stored under name.
func (c *Credentials) clientConfig(name, user string, groups ...string) (*rest.Config, error) {
	// Issue the certificate now. The transport below looks up its newest version by name.
	if _, err := c.pki.ClientCert("client-"+name, user, groups...); err != nil {
		return nil, err
	}

	cfg := rest.CopyConfig(c.loopback)
	cfg.BearerToken = "" // the loopback token would grant all permissions
	cfg.UserAgent = user
	cfg.WrapTransport = func(base http.RoundTripper) http.RoundTripper {
		dial, _ := utilnet.DialerFor(base) // reuse the dialer of client-go's transport
		return &renewingTransport{
			pki:      c.pki,
			certName: "client-" + name,
			dial:     dial,
			tls:      verifyingTLSConfig(c.pki.CertPool(), "localhost"),
		}
	}
	return cfg, nil
}

// Kubeconfig returns a kubeconfig file for the administrator. Its only context has the given name and reaches the API
// at address (host:port).
func (c *Credentials) Kubeconfig(name, address string) ([]byte, error) {
	pair, err := c.pki.ClientCert("client-admin", adminUser, user.SystemPrivilegedGroup)
	if err != nil {
		return nil, err
	}

	data, err := clientcmd.Write(clientcmdapi.Config{
		Clusters: map[string]*clientcmdapi.Cluster{name: {
			Server:                   "https://" + address,
			CertificateAuthorityData: c.pki.CertPEM(),
		}},
		AuthInfos: map[string]*clientcmdapi.AuthInfo{name: {
			ClientCertificateData: pair.CertPEM,
			ClientKeyData:         pair.KeyPEM,
		}},
		Contexts:       map[string]*clientcmdapi.Context{name: {Cluster: name, AuthInfo: name}},
		CurrentContext: name,
	})
	if err != nil {
		return nil, fmt.Errorf("write a kubeconfig: %w", err)
	}
	return data, nil
}

// AdminKeyPair returns the newest certificate and key of the administrator. Call Kubeconfig first.
func (c *Credentials) AdminKeyPair() (certPEM, keyPEM []byte) {
	pair, _ := c.pki.CurrentCert("client-admin")
	return pair.CertPEM, pair.KeyPEM
}

// CurrentKubeletCert returns the newest version of the certificate that IssueKubeletCert has returned.
func (c *Credentials) CurrentKubeletCert(node string) *tls.Certificate {
	_, cert := c.pki.CurrentCert("kubelet-" + node)
	return cert
}

// IssueKubeletCert returns the serving certificate of a node's kubelet, for the node's name and addresses.
func (c *Credentials) IssueKubeletCert(node string, addrs ...netip.Addr) (tls.Certificate, error) {
	pair, err := c.pki.ServerCert("kubelet-"+node, []string{node}, addrs)
	if err != nil {
		return tls.Certificate{}, err
	}
	return pair.TLSCertificate()
}

// ClientCA returns the authority with which a kubelet verifies its clients. The API connects to kubelets as the user
// kube-apiserver-kubelet-client in the group system:masters.
func (c *Credentials) ClientCA() *x509.CertPool { return c.pki.CertPool() }

// kubeletClientConfig returns the configuration with which the API connects to kubelets, for logs, exec and the like.
func (c *Credentials) kubeletClientConfig(dial utilnet.DialFunc) (kubeletclient.KubeletClientConfig, error) {
	pair, err := c.pki.ClientCert("client-kubelet", kubeletUser, user.SystemPrivilegedGroup)
	if err != nil {
		return kubeletclient.KubeletClientConfig{}, err
	}
	return kubeletclient.KubeletClientConfig{
		Port:                  10250,
		PreferredAddressTypes: []string{"InternalIP"},
		HTTPTimeout:           5 * time.Second,
		TLSClientConfig:       kubeletclient.KubeletTLSConfig{CertFile: pair.File, KeyFile: pair.File, CAFile: c.pki.File()},
		Lookup:                func(egressselector.NetworkContext) (utilnet.DialFunc, error) { return dial, nil },
	}, nil
}

// CACertPEM returns the certificate, as PEM, that signed all serving certificates of the instance.
func (c *Credentials) CACertPEM() []byte { return c.pki.CertPEM() }

// CAFile returns the path of the file with the CA's certificate and key.
func (c *Credentials) CAFile() string { return c.pki.File() }
