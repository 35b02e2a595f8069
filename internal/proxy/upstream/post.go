package upstream

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"

	"minato/internal/proxy/message"
)

// Post sends content to a URL that a tenant has chosen, and returns a body of at most limit bytes. Any status but 200
// is an error, so no redirect is followed. The server's certificate is not verified: the body must be signed.
func (n Names) Post(ctx context.Context, address, contentType string, content []byte, limit int) ([]byte, error) {
	u, err := url.Parse(address)
	if err != nil {
		return nil, err
	}
	n.Own = func(uint16) netip.AddrPort { return netip.AddrPort{} } // the hosts of the proxy get no shortcut
	asker := n.NewAsker(false)
	defer asker.Close()
	req := message.Request{Method: http.MethodPost, Path: u.EscapedPath(), Last: true,
		Body: message.Body{Bytes: content, Length: int64(len(content))}}
	if u.RawQuery != "" {
		req.Query = "?" + u.RawQuery
	}
	req.Header.Add("Content-Type", contentType)
	var res message.Response
	if err := asker.client.Send(ctx, u.Scheme+"://"+u.Host, &req, &res); err != nil {
		return nil, err
	}
	defer res.Body.Close()
	if res.Status != http.StatusOK {
		return nil, fmt.Errorf("the response has status %d", res.Status)
	}
	body, err := io.ReadAll(io.LimitReader(res.Body.Stream, int64(limit)+1))
	if len(body) > limit {
		return nil, fmt.Errorf("the response has more than %d bytes", limit)
	}
	return body, err
}
