package http2

import (
	h2 "golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"minato/internal/proxy/message"
)

const errCompression = h2.ConnectionError(h2.ErrCodeCompression)

// decoder collects the fields of a header block. The Framer can do this too, but it accepts any number of empty
// CONTINUATION frames, and allocates more than the rest of a request put together.
type decoder struct {
	hpack *hpack.Decoder
	block h2.MetaHeadersFrame
	size  uint32 // total size of the fields, as defined in RFC 9113, section 6.5.2
}

func (d *decoder) init() {
	d.hpack = hpack.NewDecoder(headerTableSize, d.addField)
	d.hpack.SetMaxStringLength(maxHeaderBlockSize)
}

func (d *decoder) addField(f hpack.HeaderField) {
	d.size += f.Size()
	if d.size > message.MaxRequestHeaderBytes {
		d.block.Truncated = true
		d.hpack.SetEmitEnabled(false) // keep decoding, because later fields still update the HPACK table
		return
	}
	d.block.Fields = append(d.block.Fields, f)
}

// readHeaderBlock decodes a HEADERS frame and its CONTINUATION frames. The returned fields are not yet validated, and
// may be used only until reset.
func (d *decoder) readHeaderBlock(first *h2.HeadersFrame, framer *h2.Framer) (*h2.MetaHeadersFrame, error) {
	d.block.HeadersFrame = first
	fragment := first.HeaderBlockFragment()
	last := first.HeadersEnded()
	for frames, size := 1, 0; ; frames++ {
		size += len(fragment)
		if size > maxHeaderBlockSize || frames > maxHeaderFragments {
			return nil, errFlood
		}

		if _, err := d.hpack.Write(fragment); err != nil {
			return nil, errCompression
		}
		if last && d.hpack.Close() != nil {
			return nil, errCompression
		}
		if last {
			return &d.block, nil
		}

		frame, err := framer.ReadFrame()
		if err != nil {
			return nil, err
		}

		next := frame.(*h2.ContinuationFrame) // the Framer allows no other frame type here
		fragment = next.HeaderBlockFragment()
		last = next.HeadersEnded()
	}
}

// reset prepares for the next header block. It keeps the field slice unless that has grown unusually large.
func (d *decoder) reset() {
	fields := d.block.Fields
	clear(fields)
	if cap(fields) > 40 {
		fields = nil
	}

	d.block = h2.MetaHeadersFrame{Fields: fields[:0]}
	d.size = 0
	d.hpack.SetEmitEnabled(true)
}
