# The module cache would otherwise be read-only, and could not be deleted.
export GOMODCACHE=$PWD/../modules GOFLAGS=-modcacherw
go mod init app
install_as_printed go
cat >main.go <<'END'
package main

import (
	"context"
	"log"

	_ "github.com/OWNER/leasehold-go-binary"
	leasehold "github.com/OWNER/leasehold/clients/go"
)

func main() {
	client, err := leasehold.Connect("memory:")
	if err == nil {
		err = client.Do(context.Background(), "x", func(context.Context, *leasehold.Hold) error { return nil })
	}
	if err != nil {
		log.Fatal(err)
	}
}
END
go mod vendor

# A team's CI has only the committed files.
GOMODCACHE=$PWD/../empty-cache GOPROXY=off go build
PATH=/nowhere ./app
