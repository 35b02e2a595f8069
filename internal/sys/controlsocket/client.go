package controlsocket

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"path"
	"strconv"
	"strings"
	"time"

	"minato/internal/sys/neterr"
)

// Client sends requests to the control socket of a running instance.
type Client struct {
	http    http.Client
	baseURL *url.URL
}

// NewClient returns a Client for the unix socket. It connects at the first request.
func NewClient(socket string) *Client {
	return &Client{
		baseURL: &url.URL{Scheme: "http", Host: "minato"},
		http: http.Client{Transport: &http.Transport{
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, "unix", socket)
			},
		}},
	}
}

// NewAPIClient returns a Client that reaches an instance through its Kubernetes API. It can only send the requests of
// Backend.ReadOnlyMux.
func NewAPIClient(api *url.URL, transport http.RoundTripper) *Client {
	base := *api
	base.Path = path.Join("/", api.Path, APIPath)
	base.RawPath = ""
	return &Client{http: http.Client{Transport: transport}, baseURL: &base}
}

// ErrNotRunning means that no instance listens on the control socket.
var ErrNotRunning = errors.New("minato is not running")

// Get writes the response to out and returns the exit code that the instance requested.
func (c *Client) Get(ctx context.Context, path string, q url.Values, out io.Writer) (exit int, err error) {
	res, err := c.do(ctx, http.MethodGet, path, q, nil)
	if err != nil {
		return 0, err
	}
	defer res.Body.Close()

	if _, err := io.Copy(out, res.Body); err != nil {
		return 0, fmt.Errorf("read the answer: %w", err)
	}
	exit, _ = strconv.Atoi(res.Header.Get(ExitCodeHeader)) // absent: 0
	return exit, nil
}

// DashboardHandler serves the dashboard of the instance. It forwards only GET requests, and only to the instance's
// /dashboard, so that visitors of the page cannot change anything through the control socket. The caller must
// authenticate the visitors.
func (c *Client) DashboardHandler() http.Handler {
	proxy := &httputil.ReverseProxy{
		Transport:     c.http.Transport,
		FlushInterval: -1, // pass on events at once
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL = &url.URL{
				Scheme:   c.baseURL.Scheme,
				Host:     c.baseURL.Host,
				Path:     c.baseURL.Path + "/dashboard" + path.Clean("/"+r.In.URL.Path),
				RawQuery: r.In.URL.RawQuery,
			}
			// Drop the visitor's headers. The API would obey some, such as Impersonate-User.
			r.Out.Host = ""
			r.Out.Header = http.Header{}
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			http.Error(w, "minato does not answer: "+err.Error(), http.StatusBadGateway)
		},
		ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelError),
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			w.Header().Set("Allow", http.MethodGet)
			http.Error(w, "the dashboard is read-only and accepts only GET", http.StatusMethodNotAllowed)
			return
		}
		proxy.ServeHTTP(w, r)
	})
}

// Nodes lists the nodes of the instance.
func (c *Client) Nodes(ctx context.Context) ([]Node, error) {
	return requestJSON[[]Node](ctx, c, http.MethodGet, "/nodes", nil, nil)
}

// ChangeNode stops, kills or starts a node, or pauses its agent. It returns a description of the result.
func (c *Client) ChangeNode(ctx context.Context, verb, node string, grace time.Duration) (result string, err error) {
	path := "/nodes/" + url.PathEscape(node) + "/" + url.PathEscape(verb)
	return requestJSON[string](ctx, c, http.MethodPost, path, url.Values{"grace": {grace.String()}}, nil)
}

// ServiceURLs lists the URLs at which the host reaches a Service, one for each port. Without an error, there is at
// least one.
func (c *Client) ServiceURLs(ctx context.Context, namespace, name string) (urls []string, err error) {
	path := "/services/" + url.PathEscape(namespace) + "/" + url.PathEscape(name)
	return requestJSON[[]string](ctx, c, http.MethodGet, path, nil, nil)
}

// ServiceNames lists the names of the Services of a namespace.
func (c *Client) ServiceNames(ctx context.Context, namespace string) (names []string, err error) {
	return requestJSON[[]string](ctx, c, http.MethodGet, "/services/"+url.PathEscape(namespace), nil, nil)
}

// Images lists the loaded images.
func (c *Client) Images(ctx context.Context) ([]string, error) {
	return requestJSON[[]string](ctx, c, http.MethodGet, "/images", nil, nil)
}

// LoadImages sends an image archive and returns the names of the images in it.
func (c *Client) LoadImages(ctx context.Context, r io.Reader) (images []string, err error) {
	return requestJSON[[]string](ctx, c, http.MethodPost, "/images", nil, r)
}

// RemoveImage removes an image, and returns the names that were removed. With force, it also removes an image in use.
func (c *Client) RemoveImage(ctx context.Context, name string, force bool) ([]string, error) {
	params := url.Values{"name": {name}, "force": {fmt.Sprint(force)}}
	return requestJSON[[]string](ctx, c, http.MethodDelete, "/images", params, nil)
}

// requestJSON sends a request, and decodes the JSON response.
func requestJSON[T any](
	ctx context.Context, c *Client, method, path string, q url.Values, body io.Reader,
) (answer T, err error) {
	res, err := c.do(ctx, method, path, q, body)
	if err != nil {
		return answer, err
	}
	defer res.Body.Close()

	if err := json.NewDecoder(res.Body).Decode(&answer); err != nil {
		return answer, fmt.Errorf("read the answer: %w", err)
	}
	return answer, nil
}

// do sends a request. If the status is not 200, the response body becomes the text of the error.
func (c *Client) do(ctx context.Context, method, path string, q url.Values, body io.Reader) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, c.baseURL.String()+path+"?"+q.Encode(), body)
	if err != nil {
		return nil, fmt.Errorf("ask the instance: %w", err)
	}

	res, err := c.http.Do(req)
	var urlErr *url.Error
	if errors.As(err, &urlErr) {
		err = urlErr.Err // the user did not type this URL, so leave it out
	}

	switch {
	case errors.Is(err, fs.ErrNotExist), neterr.IsRefused(err):
		return nil, ErrNotRunning
	case errors.Is(err, fs.ErrPermission):
		return nil, fmt.Errorf("ask the instance: %w; run the command as root or as the user who started the instance", err)
	case err != nil:
		return nil, fmt.Errorf("ask the instance: %w", err)
	case res.StatusCode != http.StatusOK:
		defer res.Body.Close()
		text, _ := io.ReadAll(io.LimitReader(res.Body, 64<<10))
		return nil, responseError{status: res.StatusCode, text: strings.TrimSpace(string(text))}
	}
	return res, nil
}

// responseError is an error that the instance has sent. With status 404, it matches ErrNotFound.
type responseError struct {
	status int
	text   string
}

func (e responseError) Error() string { return e.text }

func (e responseError) Is(target error) bool {
	return target == ErrNotFound && e.status == http.StatusNotFound
}
