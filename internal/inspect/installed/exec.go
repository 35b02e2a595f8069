package installed

import (
	"context"
	"errors"
	"net"
	"strings"

	"minato/internal/inspect/podexec"
	"minato/internal/sys/controlsocket"
)

// uncheckedError is an error which says nothing about the health of a pod. Its text is the same for many pods.
type uncheckedError struct{ text string }

func (e uncheckedError) Error() string { return e.text }

var errTooOld = uncheckedError{"this release of minato is too old to be queried; upgrade it"}

// urlHost names a pod's container in the URLs of requests to it. Only the pod's name may have dots.
func (p Pod) urlHost() string { return p.Workload + "." + p.Namespace + "." + p.Name }

// dialPod connects to the control socket of the pod whose host is in address.
func (c *Cluster) dialPod(ctx context.Context, _, address string) (net.Conn, error) {
	host, _, _ := strings.Cut(address, ":")
	container, rest, _ := strings.Cut(host, ".")
	namespace, name, _ := strings.Cut(rest, ".")
	if err, ok := c.execDenied.Load(namespace); ok {
		return nil, err.(error)
	}

	ctx, cancel := context.WithTimeout(ctx, c.longTimeout()) // it outlives the request that has caused it
	defer cancel()

	conn, err := podexec.Command{
		API:       c.api,
		REST:      c.rest,
		Namespace: namespace,
		Pod:       name,
		Container: container,
		Argv:      []string{controlsocket.PodBinary, "--" + controlsocket.PodFlag},
	}.Dial(ctx, controlsocket.Greeting)
	if err == nil {
		return conn, err
	}

	// client-go passes on only the text of a refusal. Without the pod's name, the text is the same for many pods.
	text := strings.NewReplacer("unable to upgrade connection: ", "", `pods "`+name+`"`, "the pod").Replace(err.Error())
	switch {
	case strings.Contains(text, "flag provided but not defined: -"+controlsocket.PodFlag):
		return nil, errTooOld
	case strings.Contains(text, `cannot create resource "pods/exec"`):
		err = uncheckedError{"this account lacks the permission `create pods/exec` in namespace " + namespace}
		c.execDenied.Store(namespace, err)
		return nil, err
	case strings.Contains(text, " is forbidden: "), strings.Contains(text, " denied the request"): // by a policy
		return nil, uncheckedError{"the API does not allow pods/exec: " + text}
	}
	return nil, errors.New(strings.TrimPrefix(text, "minato-agent: "))
}
