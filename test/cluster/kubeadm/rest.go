//go:build linux

package kubeadm

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

// REST returns the configuration with which this process reaches the API, with all rights, until the test ends. It
// names a relay at 127.0.0.1, because exec ignores a dialer and would use the real machine's network.
func (c *Cluster) REST(t testing.TB) *rest.Config {
	t.Helper()
	config, err := clientcmd.BuildConfigFromFlags("", c.Kubeconfig("admin"))
	if err == nil { // client-go remembers the CA of a file, and the next cluster has another one at the same path
		err = rest.LoadTLSFiles(config)
		config.CAFile = ""
	}
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var relays sync.WaitGroup
	relays.Go(func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			relays.Go(func() { c.relay(t.Context(), client) })
		}
	})
	t.Cleanup(func() {
		l.Close()
		relays.Wait()
	})
	config.Host, config.ServerName, config.QPS = "https://"+l.Addr().String(), "kubernetes", -1
	return config
}

// relay connects a client with the API server, until one of them or ctx ends.
func (c *Cluster) relay(ctx context.Context, client net.Conn) {
	server, err := c.Outside.NS.DialContext(ctx, "tcp", c.Control.Addr+":6443")
	if err != nil {
		client.Close()
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	var copying sync.WaitGroup
	copying.Go(func() { io.Copy(server, client); cancel() })
	copying.Go(func() { io.Copy(client, server); cancel() })
	<-ctx.Done()
	client.Close()
	server.Close()
	copying.Wait()
}
