package nginx

import (
	"cmp"
	"regexp"
	"strings"

	"minato/internal/model"
)

// defaultCompressedTypes are the media types that ingress-nginx compresses by default.
const defaultCompressedTypes = "text/css text/javascript text/plain text/x-component font/opentype image/svg+xml " +
	"image/x-icon application/json application/javascript application/x-javascript application/xml " +
	"application/atom+xml application/rss+xml application/xhtml+xml application/vnd.ms-fontobject " +
	"application/x-font-ttf application/x-web-app-manifest+json"

// The default levels.
const (
	defaultGzipLevel   = 1
	defaultBrotliLevel = 4
)

// readCompression reads the keys for gzip and brotli.
func (g *GlobalConfig) readCompression(keys *reader) {
	encoding := func(on, name string, level, highest, length int, types string) *model.CompressionOptions {
		e := &model.CompressionOptions{
			Level:     keys.getInt(name+"-level", highest, level),
			MinLength: int64(keys.getInt(name+"-min-length", 1<<30, length)),
			Types:     strings.Fields("text/html " + strings.ToLower(cmp.Or(keys.getString(name+"-types"), types))),
		}
		for i, t := range e.Types {
			e.Types[i] = strings.Trim(t, `"'`)
		}
		if !keys.getBool(on) {
			return nil
		}
		return e
	}

	c := &model.Compression{
		Gzip:   encoding("use-gzip", "gzip", defaultGzipLevel, 9, 256, defaultCompressedTypes),
		Brotli: encoding("enable-brotli", "brotli", defaultBrotliLevel, 11, 20, defaultCompressedTypes+" application/xml+rss"),
	}
	if agents := keys.getString("gzip-disable"); agents != "" {
		if agents == "msie6" { // nginx's name for these
			agents = `MSIE [4-6]\.`
		}
		var err error
		if c.NoGzipUserAgents, err = regexp.Compile("(?i)" + strings.ReplaceAll(agents, `\\`, `\`)); err != nil {
			keys.reportProblem("gzip-disable", "it has no effect, because minato does not support this regular expression")
		}
	}

	if c.Gzip != nil || c.Brotli != nil {
		g.Compression = c
	}
}
