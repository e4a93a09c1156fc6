// Containerized is the Go program of the container tests. suites/languages/containers describes it.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

func main() {
	client, err := leasehold.Connect(os.Getenv("LEASEHOLD_URL"))
	if err != nil {
		log.Fatal(err)
	}

	err = client.Do(context.Background(), os.Args[1], func(context.Context, *leasehold.Hold) error {
		fmt.Println("held")
		bufio.NewScanner(os.Stdin).Scan()

		// No deferred call runs, so the lock is not released.
		os.Exit(1)
		return nil
	})
	log.Fatal(err)
}
