//go:build linux

package load

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"time"
)

// Keep fetches the same page again and again by one connection, until ctx ends, and returns the page. The pause between
// two requests is half a second.
func (s Source) Keep(ctx context.Context, address string) (page string, err error) {
	conn, err := s.NS.DialContext(ctx, "tcp", address)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	for answers := bufio.NewReader(conn); ; {
		_ = conn.SetDeadline(time.Now().Add(30 * time.Second))
		next, err := request(conn, answers)
		if err != nil {
			return "", fmt.Errorf("%s: %w", time.Now().Format(time.TimeOnly), err)
		}
		if page != "" && next != page {
			return "", fmt.Errorf("the page was %q, and is %q now", page, next)
		}
		page = next
		select {
		case <-ctx.Done():
			return page, nil
		case <-time.After(time.Second / 2):
		}
	}
}

// request fetches a page by a connection that stays open.
func request(conn io.ReadWriter, answers *bufio.Reader) (string, error) {
	if _, err := io.WriteString(conn, "GET / HTTP/1.1\r\nHost: test\r\n\r\n"); err != nil {
		return "", err
	}
	answer, err := http.ReadResponse(answers, nil)
	if err != nil {
		return "", err
	}
	page, err := io.ReadAll(answer.Body)
	return string(page), err
}
