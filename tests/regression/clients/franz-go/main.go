// driver BOOTSTRAP classic|consumer, as applications/drivers.rs describes.
package main

import (
	"context"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

var destinations = map[string]string{"in": "staged", "staged": "out"}

func main() {
	options := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)),
		kgo.TransactionalID("copier"),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ConsumerGroup("copier"),
		kgo.ConsumeTopics("in", "staged"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.FetchMaxWait(100 * time.Millisecond),
		kgo.MetadataMinAge(250 * time.Millisecond),
		kgo.SessionTimeout(6 * time.Second),
		kgo.HeartbeatInterval(time.Second),
	}
	if os.Args[2] == "consumer" {
		options = append(options, kgo.ServerSideBalancer())
	}
	ctx := context.Background()
	session, err := kgo.NewGroupTransactSession(options...)
	check(err)
	// This aborts the transaction of a previous instance, whose pending offsets would hold up the consumer.
	_, _, err = session.Client().ProducerID(ctx)
	check(err)
	for commit := false; ; {
		fetches := session.PollFetches(ctx)
		fetches.EachError(func(topic string, partition int32, err error) { log.Println(topic, partition, err) })
		if fetches.NumRecords() == 0 {
			continue
		}
		check(session.Begin())
		var copies []*kgo.Record
		for _, record := range fetches.Records() {
			value := record.Value
			if !commit {
				value = []byte("aborted")
			}
			copies = append(copies, &kgo.Record{Topic: destinations[record.Topic], Partition: record.Partition, Value: value})
		}
		check(session.ProduceSync(ctx, copies...).FirstErr())
		// After an abort the session reads the same records again.
		_, err = session.End(ctx, kgo.TransactionEndTry(commit))
		check(err)
		commit = !commit
	}
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}
