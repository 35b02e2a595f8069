//go:build linux

package handover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// ErrNoPredecessor means that no process serves at the path: none runs, it does not support handover, or it has died.
var ErrNoPredecessor = errors.New("no process hands over")

// The messages between the old process (predecessor) and the new one (successor), one per packet. Any change to the
// protocol needs a new version number in msgRequestSockets.
const (
	msgRequestSockets  = "take 1"  // successor: send me your sockets
	msgSocketPrefix    = "socket " // predecessor: here is one socket; its name follows the prefix
	msgAllSocketsSent  = "end"     // predecessor: all sockets that were open have been sent
	msgSocketsReceived = "have"    // successor: I have all sockets; the handover is now final
	msgStateReleased   = "yours"   // predecessor: lock and state are released
	msgSuccessorReady  = "ready"   // successor: I am serving

	maxMessageSize = 4096
	// messageTimeout limits the wait for a message that the other process should send immediately.
	messageTimeout = 30 * time.Second
	// predecessorExitTimeout is how long the new process, once it is ready, waits for the old one to finish.
	predecessorExitTimeout = 5 * time.Second
)

// Inherit takes over the sockets of the old process that listens at path, and waits until that process has released its
// lock and state. The old process keeps serving until NotifyReady, and is unaffected if Inherit fails.
//
// Once the sockets are received, the handover cannot be undone, so Inherit ignores a cancellation of ctx from then on.
func Inherit(ctx context.Context, path string) (*Set, error) {
	s := New()
	if err := s.Inherit(ctx, path); err != nil {
		return nil, err
	}
	return s, nil
}

// Inherit does the same as the package-level Inherit, on an existing empty Set. It may be retried after an error.
func (s *Set) Inherit(ctx context.Context, path string) error {
	c, err := new(net.Dialer).DialContext(ctx, "unixpacket", path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
		return fmt.Errorf("%w: %w", ErrNoPredecessor, err)
	}
	if err != nil {
		return fmt.Errorf("reach the running process: %w", err)
	}

	s.unclaimedSockets = map[string]*os.File{}
	s.predecessor = c.(*net.UnixConn)
	s.predecessorDone = make(chan struct{})

	// Abort the transfer if ctx is canceled, but only until the handover is final.
	disableCancel := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })
	defer disableCancel()

	if err := s.receiveSockets(disableCancel); err != nil {
		s.closeInherited()
		c.Close()
		s.predecessor = nil
		if isPeerGone(err) {
			return fmt.Errorf("%w: %w", ErrNoPredecessor, err)
		}
		return fmt.Errorf("take over from the running process: %w", err)
	}

	go s.receiveLateSockets() // NotifyReady and Close wait for it
	return nil
}

// receiveSockets receives the predecessor's sockets, and waits until the predecessor has released its lock and state.
// Just before it makes the handover final, it calls disableCancel, and gives up if that returns false.
func (s *Set) receiveSockets(disableCancel func() bool) error {
	if err := writeMessage(s.predecessor, msgRequestSockets); err != nil {
		return err
	}

	_ = s.predecessor.SetReadDeadline(time.Now().Add(messageTimeout))
	for {
		text, file, err := readMessage(s.predecessor)
		if err != nil {
			return err
		}

		name, isSocket := strings.CutPrefix(text, msgSocketPrefix)
		switch {
		case isSocket && file != nil:
			s.storeInherited(name, file)
		case text == msgAllSocketsSent:
			if !disableCancel() {
				return context.Canceled
			}
			if err := writeMessage(s.predecessor, msgSocketsReceived); err != nil {
				return err
			}
			_ = s.predecessor.SetReadDeadline(time.Time{}) // the predecessor may take any amount of time to release its state
		case text == msgStateReleased:
			return nil
		default:
			return fmt.Errorf("unexpected message %q", text)
		}
	}
}

// receiveLateSockets receives the sockets that the predecessor opens while this process starts. It returns when the
// connection closes.
func (s *Set) receiveLateSockets() {
	defer close(s.predecessorDone)
	for {
		text, file, err := readMessage(s.predecessor)
		if err != nil {
			return
		}
		if name, ok := strings.CutPrefix(text, msgSocketPrefix); ok && file != nil {
			s.storeInherited(name, file)
		}
	}
}

// NotifyReady tells the predecessor that this process is serving, and waits for the predecessor to finish. It then
// closes the inherited sockets that were not requested.
func (s *Set) NotifyReady() error {
	if s == nil || s.predecessor == nil {
		return nil
	}
	err := writeMessage(s.predecessor, msgSuccessorReady)
	s.disconnectPredecessor(time.Now().Add(predecessorExitTimeout))
	return err
}

// Close closes the inherited sockets that were not requested. If NotifyReady was not called before, the predecessor
// treats the handover as failed.
func (s *Set) Close() {
	if s != nil && s.predecessor != nil {
		s.disconnectPredecessor(time.Unix(1, 0))
	}
}

// disconnectPredecessor closes the connection to the old process, once that has finished or the deadline has passed.
func (s *Set) disconnectPredecessor(until time.Time) {
	_ = s.predecessor.SetReadDeadline(until)
	<-s.predecessorDone
	s.closeInherited()
	s.predecessor.Close()
}

func (s *Set) closeInherited() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.unclaimedSockets {
		f.Close()
	}
	s.unclaimedSockets = nil
}

// AwaitSuccessor listens at path for a successor until ctx is canceled. Only root can connect.
//
// When a successor connects, AwaitSuccessor sends it all open sockets and calls release, which must release the lock
// and the state. Once the successor is ready or has died, AwaitSuccessor calls end and returns true. end must stop
// everything that only one process may do at a time.
func (s *Set) AwaitSuccessor(ctx context.Context, path string, release, end func()) (handed bool, err error) {
	l, err := listenForSuccessors(path)
	if err != nil {
		return false, err
	}
	defer l.Close()
	defer context.AfterFunc(ctx, func() { l.Close() })()

	for {
		c, err := l.AcceptUnix()
		switch {
		case ctx.Err() != nil:
			return false, nil
		case err != nil:
			return false, fmt.Errorf("wait for a successor: %w", err)
		}

		if err := s.sendAllSockets(ctx, c); err != nil {
			c.Close() // the successor died before it had everything, so nothing has changed
			continue
		}

		l.Close() // from here on, the path belongs to the successor
		release()
		err = writeMessage(c, msgStateReleased)
		if err == nil {
			err = expectMessage(c, msgSuccessorReady)
		}

		end()
		c.Close() // tells the successor that this process has finished
		return true, err
	}
}

// listenForSuccessors opens the handover socket. It sets the file mode before it gives the socket its final name, so
// that only root can ever connect.
func listenForSuccessors(path string) (*successorListener, error) {
	tmpPath := path + ".new"
	for _, p := range []string{tmpPath, path} {
		if err := os.Remove(p); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("clear the socket for successors: %w", err)
		}
	}

	l, err := net.ListenUnix("unixpacket", &net.UnixAddr{Name: tmpPath, Net: "unixpacket"})
	if err != nil {
		return nil, fmt.Errorf("open the socket for successors: %w", err)
	}
	if err := os.Chmod(tmpPath, 0o600); err != nil {
		l.Close()
		return nil, fmt.Errorf("close the socket for successors to others: %w", err)
	}
	if err := os.Rename(tmpPath, path); err != nil {
		l.Close()
		return nil, fmt.Errorf("name the socket for successors: %w", err)
	}

	l.SetUnlinkOnClose(false)
	return &successorListener{UnixListener: l, path: path}, nil
}

// successorListener listens on the handover socket. Only its first Close removes the socket file. By the time of a
// second Close, the new process may have created its own file at that path.
type successorListener struct {
	*net.UnixListener
	path string
	once sync.Once
}

func (s *successorListener) Close() (err error) {
	s.once.Do(func() {
		_ = os.Remove(s.path)
		err = s.UnixListener.Close()
	})
	return err
}

// sendAllSockets sends every open socket. It returns nil once the successor has them all.
func (s *Set) sendAllSockets(ctx context.Context, c *net.UnixConn) (err error) {
	defer context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) })()

	_ = c.SetReadDeadline(time.Now().Add(messageTimeout))
	if err := expectMessage(c, msgRequestSockets); err != nil {
		return err
	}

	s.mu.Lock()
	offered := maps.Clone(s.openSockets)
	s.successor = c // from now on, new sockets are sent as soon as they are opened
	s.mu.Unlock()
	defer func() {
		if err != nil {
			s.mu.Lock()
			s.successor = nil
			s.mu.Unlock()
		}
	}()

	for _, name := range slices.Sorted(maps.Keys(offered)) {
		if err := sendSocket(c, name, offered[name]); err != nil {
			return err
		}
	}

	if err := writeMessage(c, msgAllSocketsSent); err != nil {
		return err
	}
	if err := expectMessage(c, msgSocketsReceived); err != nil {
		return err
	}

	_ = c.SetReadDeadline(time.Time{}) // the successor may take any amount of time to start
	s.mu.Lock()
	s.handedOver = true
	s.mu.Unlock()
	for _, sock := range offered {
		if u, ok := sock.(*net.UnixListener); ok {
			u.SetUnlinkOnClose(false) // the successor still needs the socket's path
		}
	}
	return nil
}

// sendSocket passes one socket. If it was closed in the meantime, nothing is sent.
func sendSocket(c *net.UnixConn, name string, sock syscall.Conn) error {
	raw, err := sock.SyscallConn()
	if err != nil {
		return nil
	}
	var sendErr error
	_ = c.SetWriteDeadline(time.Now().Add(messageTimeout))
	_ = raw.Control(func(fd uintptr) { // File() would make the socket blocking in both processes
		_, _, sendErr = c.WriteMsgUnix([]byte(msgSocketPrefix+name), unix.UnixRights(int(fd)), nil)
	})
	return sendErr
}

func writeMessage(c *net.UnixConn, text string) error {
	_ = c.SetWriteDeadline(time.Now().Add(messageTimeout))
	_, err := c.Write([]byte(text))
	return err
}

func expectMessage(c *net.UnixConn, want string) error {
	text, file, err := readMessage(c)
	if file != nil {
		file.Close()
	}
	if err == nil && text != want {
		err = fmt.Errorf("unexpected message %q instead of %q", text, want)
	}
	return err
}

// isPeerGone reports whether an error says that the other process has ended.
func isPeerGone(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// readMessage reads one message, and the socket that came with it, if any.
func readMessage(c *net.UnixConn) (text string, file *os.File, err error) {
	buf := make([]byte, maxMessageSize)
	oob := make([]byte, unix.CmsgSpace(4)) // room for one file descriptor
	n, oobn, _, _, err := c.ReadMsgUnix(buf, oob)
	if err != nil {
		return "", nil, err
	}

	text = string(buf[:n])
	messages, err := unix.ParseSocketControlMessage(oob[:oobn])
	if err != nil || len(messages) == 0 {
		return text, nil, err
	}

	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil || len(fds) == 0 {
		return text, nil, err
	}
	return text, os.NewFile(uintptr(fds[0]), text), nil
}
