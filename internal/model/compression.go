package model

import "regexp"

// Compression says which responses are compressed. A client that accepts both codings gets brotli.
type Compression struct {
	Gzip, Brotli     *CompressionOptions // nil: it is not used
	NoGzipUserAgents *regexp.Regexp      // matches the User-Agent of clients that get no gzip; may be nil
}

// CompressionOptions has the settings of gzip or brotli.
type CompressionOptions struct {
	Level     int
	MinLength int64    // of a response whose length is known
	Types     []string // media types in lower case; "*": all responses
}
