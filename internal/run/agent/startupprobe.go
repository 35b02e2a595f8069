package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/sys/wake"
)

// startedSocket is where an agent listens once it serves the node.
func (c Config) startedSocket() string { return filepath.Join(c.StateDir, "started.sock") }

// probeSocket takes the place of startedSocket if the state folder cannot be written. The name is abstract, so it needs
// no file, and differs for each container.
func probeSocket() string {
	container, _ := os.Readlink("/proc/self/ns/pid")
	return "@minato-agent/" + container
}

// answerProbes lets Started succeed from the moment at which the agent is ready, until ctx ends.
func (a *agent) answerProbes(ctx context.Context) error {
	for a.services.Ready() != nil && !a.outage() {
		if wake.Sleep(ctx, lookAgain) != nil {
			return nil
		}
	}

	if ctx.Err() != nil {
		return nil
	}

	at := &net.UnixAddr{Net: "unixpacket", Name: probeSocket()}
	if !a.readOnly {
		at.Name = a.startedSocket()
		_ = os.Remove(at.Name) // that of the last agent
	}

	l, err := net.ListenUnix(at.Net, at)
	if err != nil {
		a.Log.Warn("--started cannot find this agent", "error", err)
		<-ctx.Done()
		return nil
	}

	l.SetUnlinkOnClose(false) // by then, the file may be that of the next agent
	context.AfterFunc(ctx, func() { l.Close() })
	for ctx.Err() == nil {
		if conn, err := l.Accept(); err == nil {
			conn.Close()
		} else {
			_ = wake.Sleep(ctx, lookAgain)
		}
	}
	return nil
}

// outage reports whether the agent serves what an earlier one left, because the API has been out of reach for a minute.
// It counts as started then, or the kubelet would end it again and again while it answers DNS queries.
func (a *agent) outage() bool {
	return a.state.recalled && time.Since(a.state.since) >= time.Minute && !a.builder.Current().Complete &&
		a.servers.Errors.Err() == nil
}

// CheckStarted returns an error unless the agent in this container serves the node. An answer at the node's ports does
// not tell that: it may come from the agent that is to be replaced. So Started asks the kernel which process listens at
// a socket. Processes of other containers have the id 0 here.
func CheckStarted(stateDir string) error {
	err := listensHere(Config{StateDir: stateDir}.startedSocket())
	if err != nil && listensHere(probeSocket()) == nil { // second, because any program of the node can take this name
		return nil
	}
	return err
}

// listensHere returns an error unless a process of this container listens at the socket.
func listensHere(socket string) error {
	conn, err := net.Dial("unixpacket", socket)
	if err != nil {
		return fmt.Errorf("the agent does not serve this node yet; its log says why: %w", err)
	}
	defer conn.Close()

	raw, err := conn.(*net.UnixConn).SyscallConn()
	if err != nil {
		return fmt.Errorf("find the agent of this node: %w", err)
	}

	var agent *unix.Ucred
	var asked error
	err = raw.Control(func(fd uintptr) {
		agent, asked = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err := errors.Join(err, asked); err != nil {
		return fmt.Errorf("find the agent of this node: %w", err)
	}
	if agent.Pid == 0 {
		return errors.New("the agent of another container serves this node; this container's log says why")
	}
	return nil
}
