package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/sys/portforward"
	"minato/internal/sys/tunnel"
	"minato/internal/text/layout"
)

// serviceFlags holds the flags of `minato service`.
type serviceFlags struct {
	Target
	tunnelTarget tunnel.Target
	ports        []portMapping
	urlOnly      bool
}

func serviceCommand(o *Options) *cobra.Command {
	var f serviceFlags
	c := &cobra.Command{
		Use:   "service NAME|gateway/NAME",
		Short: "Print the URLs of a Service, and open the first one in a browser",
		Long: "Prints a URL for each port. It uses the LoadBalancer IP or an external IP of the Service,\n" +
			"or else its NodePort on one of the nodes.\n" +
			"With --kubeconfig or --context, it forwards ports through the API of `minato up`, and needs no route to\n" +
			"these IPs. Each port gets a local port on 127.0.0.1 until you press Ctrl-C. Connections enter the cluster\n" +
			"as external traffic. This needs the RBAC permission to create services/connect.",
		Example: "  minato service web --url\n  minato service web --kubeconfig minato.yaml --port 8080:80\n" +
			"  minato service gateway/shop --kubeconfig minato.yaml",
		Args: cobra.ExactArgs(1),
		RunE: func(c *cobra.Command, args []string) (err error) {
			if f.tunnelTarget.Service, err = parseServiceArg(args[0]); err != nil {
				return UsageError(err)
			}
			if f.IsCluster() {
				return f.forwardPorts(c)
			}
			if err := rejectClusterFlags(c, "port", "node"); err != nil {
				return err
			}
			return f.printAddresses(c)
		},
	}

	c.Flags().StringVarP(&f.tunnelTarget.Namespace, "namespace", "n", "default",
		"namespace of the Service; port forwarding defaults to the context's namespace")
	c.Flags().BoolVar(&f.urlOnly, "url", false, "print the URLs without opening a browser")
	c.Flags().Var(ListValue(&f.ports, parsePortMapping), "port",
		"with port forwarding, the local port for a Service port (or its first), as `LOCAL[:PORT]` (default: any)")
	c.Flags().StringVar(&f.tunnelTarget.Node, "node", "", "with port forwarding, connect to the NodePort of this node")
	o.AddTargetFlags(c, &f.Target, "connect to")
	return c
}

// parseServiceArg returns the Service name for an argument of the form NAME, service/NAME, svc/NAME or gateway/NAME.
func parseServiceArg(arg string) (string, error) {
	kind, name, found := strings.Cut(arg, "/")
	if !found {
		kind = "service"
		name = arg
	}

	if name != "" && !strings.Contains(name, "/") {
		switch kind {
		case "service", "svc":
			return name, nil
		case "gateway":
			return model.GatewayService(model.ObjectName{Name: name}).Name, nil
		}
	}
	return "", fmt.Errorf("cannot read %q; write NAME or gateway/NAME, and give a namespace with -n", arg)
}

// printAddresses prints the URLs at which this machine can reach the Service in the local instance.
func (f *serviceFlags) printAddresses(c *cobra.Command) error {
	socket, err := f.options.Client()
	if err != nil {
		return err
	}

	urls, err := socket.ServiceURLs(c.Context(), f.tunnelTarget.Namespace, f.tunnelTarget.Service)
	if err != nil {
		return err
	}

	f.options.printContainerHint(c, "service", c.Flags().Arg(0), "-n", f.tunnelTarget.Namespace)
	f.printURLs(c, urls)
	return nil
}

// printURLs prints urls, and opens the first HTTP or HTTPS one in a browser unless --url is given.
func (f *serviceFlags) printURLs(c *cobra.Command, urls []string) {
	fmt.Fprintln(c.OutOrStdout(), strings.Join(urls, "\n"))

	i := slices.IndexFunc(urls, func(u string) bool { return strings.HasPrefix(u, "http") })
	if i >= 0 && !f.urlOnly {
		OpenURL(c, urls[i])
	}
}

// forwardPorts forwards a local port to each port of the Service until the command is interrupted.
func (f *serviceFlags) forwardPorts(c *cobra.Command) (err error) {
	var api tunnel.Client
	if api.API, api.Transport, err = kube.UserTransport(f.Kubeconfig, f.Context); err != nil {
		return err
	}
	if !c.Flags().Changed("namespace") || f.tunnelTarget.Namespace == "" {
		f.tunnelTarget.Namespace = kube.UserNamespace(f.Kubeconfig, f.Context)
	}

	logLine := func(text string) { fmt.Fprintln(c.ErrOrStderr(), "minato:", layout.Escape(text)) }
	ports, err := api.Ports(c.Context(), f.tunnelTarget)
	if err == nil {
		ports, err = usablePorts(ports, logLine)
	}
	if err != nil {
		if arg := c.Flags().Arg(0); strings.HasPrefix(arg, "gateway/") {
			return fmt.Errorf("use the Service of %s, which only a Gateway of minato's class has: %w", arg, err)
		}
		return err
	}

	localPorts, err := assignPorts(ports, f.ports)
	if err != nil {
		return UsageError(err)
	}

	forwarder := portforward.New(portforward.Config{
		MaxSessions: tunnel.MaxUDPClients,
		OnError:     func(_ net.Addr, err error) { logLine(err.Error()) },
	})
	defer forwarder.Shutdown(false) // false: no other process takes over the ports

	var urls []string
	for _, p := range ports {
		target := f.tunnelTarget
		target.Port = p.Port
		target.Protocol = p.Protocol
		dial := func(context.Context) (net.Conn, error) {
			// Dial with the command's context, so that Ctrl-C aborts pending dials before the listeners are closed.
			conn, err := api.Dial(c.Context(), target)
			if err != nil {
				logLine(err.Error())
				return nil, portforward.ErrNoTarget
			}
			return conn, nil
		}

		localAddr, listener, err := listenLocally(forwarder, p.Protocol, localPorts[p.Port], dial)
		if err != nil {
			return fmt.Errorf("%w; choose another local port with --port", err)
		}
		defer listener.Close()

		logLine(fmt.Sprintf("%s forwards to port %d/%s, now at %s", localAddr, p.Port, p.Protocol, p.Address))
		urls = append(urls, p.Scheme+"://"+localAddr.String())
	}

	logLine("press Ctrl-C to stop")
	f.printURLs(c, urls)
	<-c.Context().Done()
	return nil
}

// usablePorts returns the ports that can be forwarded, and warns about the others. It fails if no port is usable.
func usablePorts(ports []tunnel.Port, warn func(string)) (usable []tunnel.Port, _ error) {
	if len(ports) == 0 {
		return nil, errors.New("the Service has no port")
	}
	if !slices.ContainsFunc(ports, func(p tunnel.Port) bool { return p.Problem == "" }) {
		return nil, errors.New(ports[0].Problem)
	}

	for _, p := range ports {
		if p.Problem == "" {
			usable = append(usable, p)
		} else {
			warn(fmt.Sprintf("port %d/%s is left out: %s", p.Port, p.Protocol, p.Problem))
		}
	}
	return usable, nil
}

// portMapping is a parsed --port flag. A servicePort of 0 selects the Service's first port.
type portMapping struct{ localPort, servicePort uint16 }

func parsePortMapping(text string) (portMapping, error) {
	var ports [2]uint16
	for i, part := range strings.SplitN(text, ":", len(ports)) {
		n, err := strconv.ParseUint(part, 10, 16)
		ports[i] = uint16(n)
		if err != nil || n == 0 {
			return portMapping{}, errors.New("must be LOCAL or LOCAL:PORT, such as 8080:80")
		}
	}
	return portMapping{localPort: ports[0], servicePort: ports[1]}, nil
}

// assignPorts resolves the --port flags to a map from Service port to local port.
func assignPorts(ports []tunnel.Port, mappings []portMapping) (map[uint16]uint16, error) {
	localPorts := map[uint16]uint16{}
	for _, mapping := range mappings {
		port := cmp.Or(mapping.servicePort, ports[0].Port)
		if !slices.ContainsFunc(ports, func(p tunnel.Port) bool { return p.Port == port }) {
			return nil, fmt.Errorf("the Service has no usable port %d; its first is %d", port, ports[0].Port)
		}
		if localPorts[port] != 0 {
			return nil, fmt.Errorf("--port is given twice for port %d; write LOCAL:PORT for each port", port)
		}
		localPorts[port] = mapping.localPort
	}
	return localPorts, nil
}

// listenLocally listens on a local port (0 picks a free one), and forwards its traffic through dial. It binds only to
// loopback, because every client connects with this user's permissions.
func listenLocally(
	f *portforward.Forwarder, protocol string, port uint16, dial portforward.DialFunc,
) (net.Addr, io.Closer, error) {
	addr := fmt.Sprintf("127.0.0.1:%d", port)
	if protocol == "udp" {
		conn, err := net.ListenPacket("udp", addr)
		if err != nil {
			return nil, nil, err
		}
		return conn.LocalAddr(), f.ServeUDP(conn, dial), nil
	}

	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, nil, err
	}
	f.ServeTCP(l, dial)
	return l.Addr(), l, nil
}
