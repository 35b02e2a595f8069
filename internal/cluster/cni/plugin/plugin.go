// Package plugin is the CNI plugin that containerd starts for every pod sandbox. It contains no logic: it passes the
// request to the daemon's control socket and prints the daemon's answer.
//
// It imports only the standard library, because it is started twice per pod, and its start-up time delays every pod. It
// does not configure the network; the daemon does.
package plugin

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// The names under which containerd starts the plugin.
const (
	Name         = "minato-cni"
	LoopbackName = "loopback"
)

// These sandbox annotations name the pod's node and mark a hostNetwork pod. containerd copies them into the plugin's
// runtimeConfig.
const (
	AnnotationNode        = "minato.io/node"
	AnnotationHostNetwork = "minato.io/host-network"
)

// Request is the JSON body of the POST /cni request that the plugin sends to the daemon.
type Request struct {
	Command      string        `json:"command"` // ADD, DEL or CHECK
	ContainerID  string        `json:"containerID"`
	Netns        string        `json:"netns"` // path; may be empty for DEL
	IfName       string        `json:"ifName"`
	Node         string        `json:"node"`
	HostNetwork  bool          `json:"hostNetwork"`
	PodNamespace string        `json:"podNamespace"`
	PodName      string        `json:"podName"`
	PodUID       string        `json:"podUID,omitempty"`
	Ports        []PortMapping `json:"ports,omitempty"`
}

// PortMapping maps a hostPort to a port of the pod, in the format of the CNI "portMappings" convention.
type PortMapping struct {
	HostIP        string `json:"hostIP"`
	HostPort      uint16 `json:"hostPort"`
	ContainerPort uint16 `json:"containerPort"`
	Protocol      string `json:"protocol"` // tcp, udp or sctp
}

// netConf holds the fields that the plugin reads from the network configuration on stdin.
type netConf struct {
	Socket        string `json:"socket"`
	RuntimeConfig struct {
		Annotations map[string]string `json:"io.kubernetes.cri.pod-annotations"`
		Ports       []PortMapping     `json:"portMappings"`
	} `json:"runtimeConfig"`
}

// Fixed responses for the VERSION command, and for ADD when invoked as the loopback plugin.
const (
	versionResponse  = `{"cniVersion":"1.0.0","supportedVersions":["0.3.1","0.4.0","1.0.0"]}`
	loopbackResponse = `{"cniVersion":"1.0.0","interfaces":[{"name":"lo","sandbox":%q}],` +
		`"ips":[{"address":"127.0.0.1/8","interface":0}]}`
)

// IsPluginName reports whether arg0 is one of the names under which the binary runs as a CNI plugin.
func IsPluginName(arg0 string) bool {
	base := filepath.Base(arg0)
	return base == Name || base == LoopbackName
}

// Main runs one CNI command and returns the exit code. As the CNI specification requires, a failure is reported with a
// JSON object on stdout and a non-zero exit code.
func Main(arg0 string, getenv func(string) string, stdin io.Reader, stdout io.Writer) int {
	output, err := runCommand(filepath.Base(arg0), getenv, stdin)
	if err != nil {
		// Code 11 means "try again later".
		json.NewEncoder(stdout).Encode(map[string]any{"cniVersion": "1.0.0", "code": 11, "msg": err.Error()})
		return 1
	}
	fmt.Fprintln(stdout, output)
	return 0
}

// runCommand executes the CNI command in the environment, and returns the text for stdout.
func runCommand(base string, getenv func(string) string, stdin io.Reader) (string, error) {
	command := getenv("CNI_COMMAND")
	if command == "VERSION" {
		return versionResponse, nil
	}

	if base == LoopbackName {
		// The daemon brings lo up. DEL must not bring it down, because the namespace may be the node's own (see
		// cni.BindNodeNetns).
		if command == "ADD" {
			return fmt.Sprintf(loopbackResponse, getenv("CNI_NETNS")), nil
		}
		return "", nil
	}

	var conf netConf
	if err := json.NewDecoder(stdin).Decode(&conf); err != nil {
		return "", fmt.Errorf("read the network configuration: %w", err)
	}

	args := parseArgs(getenv("CNI_ARGS"))
	return callDaemon(conf.Socket, Request{
		Command:      command,
		ContainerID:  getenv("CNI_CONTAINERID"),
		Netns:        getenv("CNI_NETNS"),
		IfName:       getenv("CNI_IFNAME"),
		Node:         conf.RuntimeConfig.Annotations[AnnotationNode],
		HostNetwork:  conf.RuntimeConfig.Annotations[AnnotationHostNetwork] == "true",
		PodName:      args["K8S_POD_NAME"],
		PodNamespace: args["K8S_POD_NAMESPACE"],
		PodUID:       args["K8S_POD_UID"],
		Ports:        conf.RuntimeConfig.Ports,
	})
}

// parseArgs parses CNI_ARGS, which has the form "K=V;K=V".
func parseArgs(s string) map[string]string {
	args := make(map[string]string)
	for pair := range strings.SplitSeq(s, ";") {
		if k, v, ok := strings.Cut(pair, "="); ok {
			args[k] = v
		}
	}
	return args
}

// callDaemon sends the request to the daemon and returns the response body. A DEL succeeds even if the daemon is not
// running: pods must be removable without it, and the veth disappears with its namespace.
//
// There is no timeout, because containerd kills the plugin when its own caller gives up.
func callDaemon(socket string, req Request) (string, error) {
	body, err := json.Marshal(req)
	if err != nil {
		return "", err
	}

	conn, err := net.Dial("unix", socket)
	if err != nil {
		if req.Command == "DEL" && (errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, os.ErrNotExist)) {
			return "", nil
		}
		return "", fmt.Errorf("ask the minato daemon: %w", err)
	}
	defer conn.Close()

	// Write HTTP/1.0 by hand, because net/http would double the plugin's start-up time. The response ends when the
	// connection is closed.
	const format = "POST /cni HTTP/1.0\r\nHost: minato\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s"
	if _, err := fmt.Fprintf(conn, format, len(body), body); err != nil {
		return "", fmt.Errorf("ask the minato daemon: %w", err)
	}

	response, err := io.ReadAll(io.LimitReader(conn, 1<<20))
	if err != nil {
		return "", fmt.Errorf("read the daemon's answer: %w", err)
	}

	head, responseBody, ok := strings.Cut(string(response), "\r\n\r\n")
	if !ok {
		return "", fmt.Errorf("the minato daemon hung up after %q", response)
	}

	responseBody = strings.TrimSpace(responseBody)
	// head starts with a line such as "HTTP/1.0 200 OK".
	_, status, _ := strings.Cut(head, " ")
	if !strings.HasPrefix(status, "200") {
		return "", fmt.Errorf("minato daemon: %s", responseBody)
	}
	return responseBody, nil
}
