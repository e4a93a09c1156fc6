package leasehold_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
)

func Example() {
	client, err := leasehold.Connect("memory:") // in production, for example "redis://localhost"
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	err = client.Do(context.Background(), "order:123:pay", func(ctx context.Context, hold *leasehold.Hold) error {
		// Pass ctx to each call: it is cancelled before another process can get the lock.
		fmt.Println("paying under", hold.Name())
		return ctx.Err()
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: paying under order:123:pay
}

func ExampleClient_TryLock() {
	ctx := context.Background()
	client, _ := leasehold.Connect("memory:")
	defer client.Close()
	hold, err := client.TryLock(ctx, "import")
	if err != nil {
		log.Fatal(err)
	}
	defer hold.Release()

	if _, err := client.TryLock(ctx, "import"); errors.Is(err, leasehold.ErrBusy) {
		fmt.Println("the import is running already")
	}
	// Output: the import is running already
}

func ExampleHold_Context() {
	ctx := context.Background()
	client, _ := leasehold.Connect("memory:")
	defer client.Close()
	hold, err := client.Lock(ctx, "report")
	if err != nil {
		log.Fatal(err)
	}
	defer hold.Release()

	go client.Revoke(ctx, "report") // as an operator would

	<-hold.Context().Done()
	if lost, ok := errors.AsType[*leasehold.LostError](context.Cause(hold.Context())); ok {
		fmt.Println(lost.Name, lost.Reason)
	}
	// Output: report revoked
}

func ExampleHold_Detach() {
	ctx := context.Background()
	client, _ := leasehold.Connect("memory:")
	defer client.Close()
	queued, err := client.Lock(ctx, "report:7")
	if err != nil {
		log.Fatal(err)
	}
	defer queued.Release()
	ticket, err := queued.Detach(ctx, 10*time.Minute)
	if err != nil {
		log.Fatal(err)
	}

	// The worker, usually another process, gets the ticket with its job.
	hold, err := client.Resume(ctx, ticket)
	if err != nil {
		log.Fatal(err)
	}
	defer hold.Release()
	fmt.Println(hold.Name(), hold.Token() > queued.Token())
	// Output: report:7 true
}

func ExampleClient_Semaphore() {
	ctx := context.Background()
	client, _ := leasehold.Connect("memory:")
	defer client.Close()

	for range 3 {
		hold, err := client.Semaphore(ctx, "exports", 2, leasehold.WithTimeout(100*time.Millisecond))
		if err != nil {
			fmt.Println("busy:", errors.Is(err, leasehold.ErrBusy))
			break
		}
		defer hold.Release()
		fmt.Println("got a permit")
	}
	// Output:
	// got a permit
	// got a permit
	// busy: true
}

func ExampleClient_LockAll() {
	ctx := context.Background()
	client, _ := leasehold.Connect("memory:")
	defer client.Close()

	hold, err := client.LockAll(ctx, []string{"account:7", "account:3"})
	if err != nil {
		log.Fatal(err)
	}
	defer hold.Release()

	locks, _ := client.List(ctx)
	for _, lock := range locks {
		fmt.Println(lock.Name, len(lock.Holders))
	}
	// Output:
	// account:3 1
	// account:7 1
}

func ExampleElection() {
	ctx := context.Background()
	client, _ := leasehold.Connect("memory:")
	defer client.Close()
	election := client.Election("scheduler", leasehold.WithLabel("node-7:8080"))

	term, err := election.Lead(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer term.Release()

	for leader, err := range election.Watch(ctx) {
		if err != nil {
			log.Fatal(err)
		}
		if leader != nil && leader.Label != "" {
			fmt.Println("the leader is", leader.Label)
			break
		}
	}
	// Output: the leader is node-7:8080
}
