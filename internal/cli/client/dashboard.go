package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/spf13/cobra"

	"minato/internal/gather/mirror"
	"minato/internal/inspect/dashboard"
	"minato/internal/inspect/installed"
	"minato/internal/source/kube"
	"minato/internal/sys/connlimit"
)

func dashboardCommand(o *Options) *cobra.Command {
	var listen, namespace string
	var target Target
	var urlOnly bool
	c := &cobra.Command{
		Use:   "dashboard",
		Short: "Show what is failing now, and a live map, in the browser",
		Long: "Serves a page on a local port until you press Ctrl-C, and opens it in a browser if there is one. The\n" +
			"page lists failures with their causes, beside a map of the connections. Click one to see its path.\n" +
			"With --kubeconfig or --context, it shows any other cluster. minato does not have to be installed.\n" +
			"The page is read-only. Its URL contains a secret; share it only with people who may see the cluster.",
		Example: "  minato dashboard\n  minato dashboard --url --listen 127.0.0.1:8080\n" +
			"  minato dashboard --context production -n shop",
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			handler, err := newDashboardHandler(c.Context(), &target, namespace)
			if err != nil {
				return err
			}

			listener, err := net.Listen("tcp", listen)
			if err != nil {
				return fmt.Errorf("listen on %s: %w; choose another address with --listen", listen, err)
			}

			// There is no login. The page is served only below a random path, which acts as its password.
			secretPath := "/" + rand.Text()
			address := listener.Addr().(*net.TCPAddr).AddrPort()
			url := "http://" + browserAddress(address).String() + secretPath + "/"
			if !target.IsCluster() && address.Addr().IsLoopback() {
				o.printContainerHint(c, "dashboard")
			}

			fmt.Fprintf(c.OutOrStdout(), "%s\n", url)
			if !urlOnly {
				OpenURL(c, url)
			}

			server := http.Server{
				Handler:           http.StripPrefix(secretPath, handler),
				ReadHeaderTimeout: 10 * time.Second,
				IdleTimeout:       2 * time.Minute,
			}

			limited := connlimit.New(slog.Default(), 0).Listener("dashboard", listener)
			return fmt.Errorf("serve the page: %w", server.Serve(limited))
		},
	}

	c.Flags().StringVar(&listen, "listen", "127.0.0.1:0", "address and port of the page; with port 0, any free port")
	c.Flags().BoolVar(&urlOnly, "url", false, "print the URL without opening a browser")
	c.Flags().VarP(SingleValue(&namespace, "", installed.ParseNamespace), "namespace", "n",
		"show only this namespace (default: all that the account may read)")
	o.AddTargetFlags(c, &target, "show")
	return c
}

// browserAddress returns the address at which a local browser can reach a listener. A wildcard address becomes
// 127.0.0.1, which also works from outside a container that publishes the port.
func browserAddress(listener netip.AddrPort) netip.AddrPort {
	addr := listener.Addr().Unmap()
	if addr.IsUnspecified() {
		addr = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	}
	return netip.AddrPortFrom(addr, listener.Port())
}

// newDashboardHandler returns the handler that serves the dashboard for target. It fails early if the target is
// unreachable.
func newDashboardHandler(ctx context.Context, target *Target, namespace string) (http.Handler, error) {
	if !target.IsCluster() {
		client, err := target.options.Client()
		if err != nil {
			return nil, err
		}
		_, err = client.Nodes(ctx) // only to check that the instance is running
		return dashboard.FilterNamespace(namespace, client.DashboardHandler()), err
	}

	// The dashboard already shows an API outage; client-go would also log it for every watch.
	kube.SetClientLogger(slog.New(slog.DiscardHandler))
	if client := target.remoteInstance(ctx); client != nil {
		return dashboard.FilterNamespace(namespace, client.DashboardHandler()), nil
	}

	// The target is not a `minato up` instance, so read its objects and build the dashboard in this process.
	clusterMirror, err := mirror.New(ctx, target.Kubeconfig, target.Context)
	if err != nil {
		return nil, err
	}

	installation, err := installed.Open(target.Kubeconfig, target.Context, "")
	if err != nil {
		return nil, err
	}

	installation.Timeout = 5 * time.Second // the page must notice a dead node soon, and asks again anyway

	config, err := dashboard.NewClusterConfig(ctx, dashboard.Cluster{
		Name:              kube.ContextName(target.Kubeconfig, target.Context),
		Mirror:            clusterMirror,
		Installed:         installation,
		FallbackNamespace: cmp.Or(namespace, kube.UserNamespace(target.Kubeconfig, target.Context)),
		NamespaceFilter:   namespace,
	})
	if err != nil {
		return nil, err
	}
	return dashboard.FilterNamespace(namespace, dashboard.Handler(config)), nil
}
