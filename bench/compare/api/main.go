// Command api runs the API server of `minato up` by itself, without controllers or nodes. It is a process of its own,
// so that its garbage collector does not stop the clients that measure.
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"log/slog"
	"net"
	"net/netip"
	"os"

	"minato/internal/cluster/apiserver"
)

func main() {
	dir := flag.String("dir", "", "`folder` for the store")
	kubeconfig := flag.String("kubeconfig", "", "`file` to write when the API is ready")
	flag.Parse()
	if err := run(context.Background(), *dir, *kubeconfig); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, dir, kubeconfig string) error {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	server, err := apiserver.Start(ctx, apiserver.Config{
		Dir: dir, Listeners: []net.Listener{listener}, AdvertiseAddr: netip.MustParseAddrPort("172.30.0.1:6443"),
		ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("10.96.0.0/12")},
		DNSAddrs:     []netip.Addr{netip.MustParseAddr("10.96.0.10")}, ClusterDomain: "cluster.local",
		NodePortRange: apiserver.PortRange{First: 30000, Last: 32767},
		Dial: func(context.Context, string, string) (net.Conn, error) {
			return nil, errors.New("this API has no nodes")
		},
		Log: slog.New(slog.NewTextHandler(os.Stderr, nil)),
	})
	if err != nil {
		return err
	}
	if err := server.WaitReady(ctx); err != nil {
		return err
	}
	content, err := server.Kubeconfig("bench", listener.Addr().String())
	if err != nil {
		return err
	}
	if err := os.WriteFile(kubeconfig, content, 0o600); err != nil {
		return err
	}
	return server.Wait()
}
