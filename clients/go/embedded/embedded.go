// Package embedded runs a leasehold binary that is compiled into the program. Applications do not use
// it directly, but import the module that contains the binaries:
//
//	import _ "github.com/OWNER/leasehold-go-binary"
package embedded

import (
	"compress/gzip"
	"io"
	"strings"

	"github.com/OWNER/leasehold/clients/go/internal/bundled"
)

// Register makes clients start their agent from this binary, unless another agent or binary is
// configured. gzipped is the compressed binary, and sha256 the hexadecimal checksum of the uncompressed
// one. Call it only from an init function.
func Register(gzipped, sha256 string) {
	b := binary{gzipped, sha256}
	bundled.Commands = b.commands()
	bundled.UnpackToTemp = b.unpackToTemp
}

type binary struct {
	gzipped, sha256 string
}

func (b binary) unpack(to io.Writer) error {
	content, err := gzip.NewReader(strings.NewReader(b.gzipped))
	if err == nil {
		_, err = io.Copy(to, content)
	}
	return err
}
