package watermill_test

import (
	"context"
	"fmt"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/runnelmq/runnel/stream"
	runnel "github.com/runnelmq/runnel/stream/watermill"
)

func Example() {
	eng, err := stream.OpenMemory(nil)
	check(err)
	defer eng.Close()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	pub, err := runnel.NewPublisher(eng, runnel.PublisherConfig{})
	check(err)
	sub, err := runnel.NewSubscriber(eng, runnel.SubscriberConfig{
		Consumer: stream.ConsumerConfig{Group: "billing"},
	})
	check(err)
	check(pub.Publish("orders", message.NewMessage(watermill.NewUUID(), []byte("2 apples"))))

	router, err := message.NewRouter(message.RouterConfig{}, nil)
	check(err)
	router.AddConsumerHandler("bill", "orders", sub, func(m *message.Message) error {
		fmt.Printf("billing %s\n", m.Payload)
		stop() // a service would keep running
		return nil
	})
	check(router.Run(ctx))
	// Output: billing 2 apples
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
