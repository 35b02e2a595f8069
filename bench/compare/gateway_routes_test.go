//go:build linux

package compare

import (
	"context"
	"errors"
	"fmt"
	"net"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	gatewayclient "sigs.k8s.io/gateway-api/pkg/client/clientset/versioned/typed/apis/v1"

	"minato/internal/model"
	"minato/test/kit/fakeapi"
	"minato/test/kit/poll"
)

// gateway is a Gateway with its routes and its proxy.
type gateway struct {
	gatewayProxy
	cluster  *cluster
	client   gatewayclient.HTTPRouteInterface
	pinned   bool // the proxy has only one CPU
	proxy    runningProxy
	routes   int                  // their numbers are 0 to routes-1
	accepted *gatewayv1.HTTPRoute // route 0, with the API's defaults and the proxy's status
}

// addGateway returns when the proxy serves route 0, and has written its status.
func (c *cluster) addGateway(t *testing.T, p gatewayProxy, pinned bool) *gateway {
	g := &gateway{gatewayProxy: p, cluster: c, client: c.gateways.HTTPRoutes(namespace), pinned: pinned, routes: 1}
	create(t, c.gateways.GatewayClasses(), &gatewayv1.GatewayClass{ObjectMeta: metav1.ObjectMeta{Name: p.class},
		Spec: gatewayv1.GatewayClassSpec{ControllerName: gatewayv1.GatewayController(p.controller)}})
	create(t, c.gateways.Gateways(namespace), &gatewayv1.Gateway{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: p.class},
		Spec: gatewayv1.GatewaySpec{GatewayClassName: gatewayv1.ObjectName(p.class),
			Listeners: []gatewayv1.Listener{{Name: "http", Port: listenerPort, Protocol: gatewayv1.HTTPProtocolType}}}})
	create(t, g.client, g.route(0))
	g.start(t)
	g.proxy.await(t, "read the status of the first route", func() error {
		route, err := g.client.Get(t.Context(), g.route(0).Name, metav1.GetOptions{})
		if err != nil {
			return err
		}
		g.accepted = route
		if all := route.Status.Parents; len(all) != 1 ||
			!meta.IsStatusConditionTrue(all[0].Conditions, string(gatewayv1.RouteConditionAccepted)) {
			return fmt.Errorf("it is not accepted: %+v", all)
		}
		return nil
	})
	return g
}

// route leads host i to Service 0.
func (g *gateway) route(i int) *gatewayv1.HTTPRoute {
	return &gatewayv1.HTTPRoute{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: g.class + "-" + name(i)},
		Spec: gatewayv1.HTTPRouteSpec{
			CommonRouteSpec: gatewayv1.CommonRouteSpec{
				ParentRefs: []gatewayv1.ParentReference{{Name: gatewayv1.ObjectName(g.class)}}},
			Hostnames: []gatewayv1.Hostname{gatewayv1.Hostname(host(i))},
			Rules:     []gatewayv1.HTTPRouteRule{{BackendRefs: backendRefs(0)}}}}
}

func backendRefs(service int) []gatewayv1.HTTPBackendRef {
	return []gatewayv1.HTTPBackendRef{{BackendRef: gatewayv1.BackendRef{
		BackendObjectReference: gatewayv1.BackendObjectReference{Name: gatewayv1.ObjectName(name(service)),
			Port: new(gatewayv1.PortNumber(80))}}}}
}

// start starts the proxy, checks that it serves every route, and returns how long it took to serve them.
func (g *gateway) start(t *testing.T) (took time.Duration) {
	p := peer{name: g.name, args: func(_, _ string) []string { return g.args(g.cluster.kubeconfig) }}
	if g.pinned {
		p = p.onOneProcessor()
	}
	preload(t, g.program)
	g.proxy = runningProxy{httpProxy{name: g.name, plain: listenerPort}, g.cluster.start(t, p, fakeapi.New())}
	if g.controller == model.GatewayController {
		g.proxy.plain = g.targetPort(t)
	}
	client := g.newClient(t)
	for i := g.routes - 1; i >= 0; i-- { // the API lists the last route last
		late := i == g.routes-1
		g.proxy.await(t, "request "+host(i), func() error {
			_, err := client.get(host(i), "edit")
			late = late || err != nil
			return err
		})
		if late {
			took = time.Since(g.proxy.started)
		}
	}
	return took
}

// targetPort reads minato's port from the Service in front of the Gateway, as a service proxy would.
func (g *gateway) targetPort(t *testing.T) (port uint16) {
	front := model.GatewayService(model.ObjectName{Namespace: namespace, Name: g.class})
	g.proxy.await(t, "read the Service in front of the Gateway", func() error {
		s, err := g.cluster.core.CoreV1().Services(namespace).Get(t.Context(), front.Name, metav1.GetOptions{})
		if err != nil {
			return err
		}
		if len(s.Spec.Ports) != 1 || s.Spec.Ports[0].TargetPort.IntVal < model.FirstGatewayTargetPort {
			return fmt.Errorf("its ports are %+v", s.Spec.Ports)
		}
		port = uint16(s.Spec.Ports[0].TargetPort.IntVal)
		return nil
	})
	return port
}

// routeClient keeps its connection to a proxy, and never repeats a request.
type routeClient struct {
	gateway *gateway
	conn    net.Conn
}

func (g *gateway) newClient(t *testing.T) *routeClient {
	c := &routeClient{gateway: g}
	t.Cleanup(c.close)
	return c
}

func (c *routeClient) get(host, page string) (body string, err error) {
	if c.conn == nil {
		conn, err := c.gateway.cluster.client.DialContext(context.Background(), "tcp", c.gateway.proxy.address(http1))
		if err != nil {
			return "", err
		}
		c.conn = conn
	}
	if err = c.conn.SetDeadline(time.Now().Add(poll.Timeout)); err == nil {
		body, err = clientConn{Conn: c.conn}.get(host, page)
	}
	if err != nil && !errors.As(err, new(statusError)) {
		c.close()
	}
	return body, err
}

func (c *routeClient) close() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}
