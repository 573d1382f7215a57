// Agent is a chat with a language model, written as a workflow.
//
//	go run ./examples/agent
//
// For each question it has the model make a plan, researches the plan's parts in parallel, writes an answer, and waits up to two
// days for its approval. Each call of the model costs a credit, obeys the tenant's rate, and is tried again after a 429. A chat that
// is cancelled gets the credits of its turn back.
//
// agent.go is the whole agent. mock.go stands for the model and the other services, and this file for two users.
// agent_test.go runs three days of a chat with every fault at every step.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"github.com/runnelmq/runnel/stream"
)

func main() {
	eng, err := stream.OpenMemory(nil) // with stream.Open, the chats outlive the process
	if err != nil {
		log.Fatal(err)
	}
	if err := errors.Join(demo(context.Background(), eng, os.Stdout), eng.Close()); err != nil {
		log.Fatal(err)
	}
}

// demo has one tenant approve an answer, and another cancel the chat.
func demo(ctx context.Context, c stream.Client, out io.Writer) error {
	services := newMock()
	agent, err := Open(ctx, c, services)
	if err != nil {
		return err
	}
	defer agent.Close(ctx)
	go agent.Run(ctx) // until Close

	for _, user := range []struct {
		tenant, question, verb string
		decide                 func(chat string) error
	}{
		{"acme", "tabs", "approves", func(chat string) error { return agent.Approve(ctx, chat, 1) }},
		{"globex", "a rewrite", "cancels", func(chat string) error { return agent.Cancel(ctx, chat) }},
	} {
		chat := "chat-" + user.tenant
		fmt.Fprintf(out, "%s asks about %s\n", user.tenant, user.question)
		if err := agent.Say(ctx, user.tenant, chat, "request-1", user.question); err != nil {
			return err
		}
		var draft string
		for ok := false; !ok; time.Sleep(100 * time.Millisecond) { // as a browser would
			if draft, ok, err = agent.Draft(ctx, chat); err != nil {
				return err
			}
		}
		fmt.Fprintf(out, "%s reads %q and %s\n", user.tenant, draft, user.verb)
		if err := user.decide(chat); err != nil {
			return err
		}

		var charged, refunded, posts int
		for posts == 0 && (charged == 0 || refunded < charged) {
			time.Sleep(100 * time.Millisecond)
			_ = services.update(func(b *books) { charged, refunded, posts = b.account(user.tenant) })
		}
		fmt.Fprintf(out, "%s: %d credits charged, %d refunded, %d published\n", user.tenant, charged, refunded, posts)
	}
	return nil
}
