//go:build linux

package guest

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"minato/test/kit/poll"
)

// Login waits until the user can log in. All commands run in this login session, until Logout.
func (g *Guest) Login(t *testing.T) {
	t.Helper()
	g.Logout()
	poll.OKWithin(t, Patience, func() error {
		select {
		case <-g.qemu.ended:
			t.Fatal("the guest has ended")
		default:
		}
		ctx, cancel := context.WithTimeout(t.Context(), netTime)
		defer cancel()
		conn, err := g.LAN.DialContext(ctx, "tcp", Addr+":22")
		if err != nil {
			return err
		}
		defer context.AfterFunc(ctx, func() { conn.Close() })()
		c, channels, requests, err := ssh.NewClientConn(conn, Addr, &ssh.ClientConfig{User: "user",
			Auth: []ssh.AuthMethod{ssh.Password("")}, HostKeyCallback: ssh.InsecureIgnoreHostKey(),
			HostKeyAlgorithms: []string{ssh.KeyAlgoED25519}})
		if err == nil {
			g.login = ssh.NewClient(c, channels, requests)
			go func(qemu *process) { <-qemu.ended; c.Close() }(g.qemu) // a machine that crashes closes nothing
		}
		return err
	})
}

// netTime limits one attempt to log in.
const netTime = time.Minute

// Logout ends the login session.
func (g *Guest) Logout() {
	if g.login != nil {
		g.login.Close()
		g.login = nil
	}
}

// Try runs a script in bash, up to the first command that fails, and returns both of its output streams. In the script,
// kubectl and k are minato's kubectl.
func (g *Guest) Try(script string) (string, error) {
	login := g.login
	if login == nil {
		return "", errors.New("not logged in")
	}
	out := &output{silence: time.AfterFunc(silenceLimit, func() { login.Close() }), start: time.Now()}
	defer out.silence.Stop()
	session, err := login.NewSession()
	if err != nil {
		return "", err
	}
	defer session.Close()
	session.Stdin = strings.NewReader(`kubectl() { minato kubectl "$@"; }; k() { kubectl "$@"; }; {` + "\n" + script +
		"\n} </dev/null")
	session.Stdout = out
	if err = session.Run("exec bash -e 2>&1"); err != nil {
		if !out.silence.Stop() {
			err = fmt.Errorf("no output for %v, or no end after %v", silenceLimit, commandLimit)
		}
		err = fmt.Errorf("%s: %w\n%s", script, err, out.text)
	}
	return string(out.text), err
}

// output collects what a script prints. A script that prints makes progress, so it gets more time.
type output struct {
	text    []byte
	silence *time.Timer
	start   time.Time
}

func (o *output) Write(p []byte) (int, error) {
	o.silence.Reset(min(silenceLimit, commandLimit-time.Since(o.start)))
	o.text = append(o.text, p...)
	return len(p), nil
}

// Run runs a script once. It must succeed, and its output must match all patterns.
func (g *Guest) Run(t *testing.T, script string, patterns ...string) string {
	t.Helper()
	defer logTime(t, script, time.Now())
	out, err := g.match(script, patterns)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// Await is like Run, for a script that observes something that takes time. It repeats the script until it succeeds.
func (g *Guest) Await(t *testing.T, script string, patterns ...string) (out string) {
	t.Helper()
	defer logTime(t, script, time.Now())
	poll.OKWithin(t, Patience/2, func() (err error) {
		out, err = g.match(script, patterns)
		return err
	})
	return out
}

func (g *Guest) match(script string, patterns []string) (string, error) {
	out, err := g.Try(script)
	for _, p := range patterns {
		if err == nil && !regexp.MustCompile(p).MatchString(out) {
			err = fmt.Errorf("%s: want %q in:\n%s", script, p, out)
		}
	}
	return out, err
}

func logTime(t *testing.T, script string, start time.Time) {
	t.Helper()
	first, _, _ := strings.Cut(strings.TrimSpace(script), "\n")
	t.Logf("%5.1f s  %.100s", time.Since(start).Seconds(), first)
}
