package installed

import (
	"context"
	"errors"
	"net"
	"strings"

	"minato/internal/inspect/podexec"
	"minato/internal/sys/controlsocket"
)

// uncheckedError means that a pod could not be queried for a reason unrelated to its health, such as missing
// permissions. The text omits the pod's name, so that errors from many pods can be grouped.
type uncheckedError struct{ text string }

func (e uncheckedError) Error() string { return e.text }

// urlHost encodes the pod's container, namespace and name as a URL host, which dialPod decodes. The name comes last
// because it is the only part that may contain dots.
func (p Pod) urlHost() string { return p.Workload + "." + p.Namespace + "." + p.Name }

// dialPod connects to a pod's control socket through pods/exec. The host in address comes from Pod.urlHost.
func (c *Cluster) dialPod(ctx context.Context, _, address string) (net.Conn, error) {
	host, _, _ := strings.Cut(address, ":")
	container, rest, _ := strings.Cut(host, ".")
	namespace, name, _ := strings.Cut(rest, ".")
	// If pods/exec was already denied in this namespace, do not try again for every pod.
	if err, ok := c.execDeniedByNamespace.Load(namespace); ok {
		return nil, err.(error)
	}

	ctx, cancel := context.WithTimeout(ctx, c.longTimeout()) // http.Transport keeps dialing after a request ends
	defer cancel()

	conn, err := podexec.Command{
		API:       c.api,
		REST:      c.restConfig,
		Namespace: namespace,
		Pod:       name,
		Container: container,
		Argv:      []string{controlsocket.PodBinary, "--" + controlsocket.PodFlag},
	}.Dial(ctx, controlsocket.PipeGreeting)
	if err == nil {
		return conn, err
	}

	// client-go reports a rejection only as text. Remove the pod's name, so that errors from many pods can be grouped.
	text := strings.NewReplacer("unable to upgrade connection: ", "", `pods "`+name+`"`, "the pod").Replace(err.Error())
	switch {
	case strings.Contains(text, `cannot create resource "pods/exec"`):
		err = uncheckedError{"this account lacks the permission `create pods/exec` in namespace " + namespace}
		c.execDeniedByNamespace.Store(namespace, err)
		return nil, err
	case strings.Contains(text, " is forbidden: "), strings.Contains(text, " denied the request"): // admission policy
		return nil, uncheckedError{"the API does not allow pods/exec: " + text}
	}
	return nil, errors.New(strings.TrimPrefix(text, "minato-agent: "))
}
