package http2

import (
	h2 "golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"minato/internal/proxy/message"
)

const errCompression = h2.ConnectionError(h2.ErrCodeCompression)

// decoder collects the fields of a header block. The Framer can do that too, but it takes empty frames without end, and
// leaves more garbage than all the rest of a request.
type decoder struct {
	hpack *hpack.Decoder
	block h2.MetaHeadersFrame
	size  uint32 // of the block's fields, as section 6.5.2 counts it
}

func (d *decoder) init() {
	d.hpack = hpack.NewDecoder(headerTableSize, d.addField)
	d.hpack.SetMaxStringLength(maxHeaderBlockSize)
}

func (d *decoder) addField(f hpack.HeaderField) {
	d.size += f.Size()
	if d.size > message.MaxRequestHead {
		d.block.Truncated = true
		d.hpack.SetEmitEnabled(false) // the rest still changes the table
		return
	}
	d.block.Fields = append(d.block.Fields, f)
}

// readHeaderBlock returns the block that begins with a frame. Its fields are not checked, and are valid until reset.
func (d *decoder) readHeaderBlock(first *h2.HeadersFrame, framer *h2.Framer) (*h2.MetaHeadersFrame, error) {
	d.block.HeadersFrame = first
	fragment := first.HeaderBlockFragment()
	last := first.HeadersEnded()
	for frames, size := 1, 0; ; frames++ {
		size += len(fragment)
		if size > maxHeaderBlockSize || frames > maxHeaderFragments {
			return nil, errFlood
		}
		if _, err := d.hpack.Write(fragment); err != nil || (last && d.hpack.Close() != nil) {
			return nil, errCompression
		}
		if last {
			return &d.block, nil
		}

		frame, err := framer.ReadFrame()
		if err != nil {
			return nil, err
		}

		next := frame.(*h2.ContinuationFrame) // the Framer allows no other
		fragment = next.HeaderBlockFragment()
		last = next.HeadersEnded()
	}
}

// reset keeps the memory for the fields of a usual request.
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
