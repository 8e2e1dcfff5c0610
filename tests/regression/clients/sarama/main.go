// driver BOOTSTRAP, as applications/drivers.rs describes.
//
// It assigns itself all partitions: Sarama's groups do not ask for stable offsets after a rebalance.
package main

import (
	"log"
	"os"
	"strings"

	"github.com/IBM/sarama"
)

const name = "copier"

var destinations = map[string]string{"in": "staged", "staged": "out"}

func main() {
	sarama.Logger = log.Default()
	config := sarama.NewConfig()
	config.Version = sarama.V4_0_0_0
	config.Net.MaxOpenRequests = 1
	config.Metadata.Retry.Max = 40
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Retry.Max = 50
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Producer.Transaction.ID = name
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Offsets.AutoCommit.Enable = false
	brokers := strings.Split(os.Args[1], ",")
	// The producer comes first: it ends the transaction of a previous instance, which makes the offsets stable.
	producer := must(sarama.NewSyncProducer(brokers, config))
	messages := consume(must(sarama.NewClient(brokers, config)))
	for first := range messages {
		batch := []*sarama.ConsumerMessage{first}
		for range len(messages) {
			batch = append(batch, <-messages)
		}
		skipping := *first
		skipping.Value, skipping.Offset = []byte("aborted"), first.Offset+1000
		send(producer, &skipping)
		check(producer.AbortTxn())
		send(producer, batch...)
		check(producer.CommitTxn())
	}
}

func consume(client sarama.Client) chan *sarama.ConsumerMessage {
	messages := make(chan *sarama.ConsumerMessage, 100)
	consumer := must(sarama.NewConsumerFromClient(client))
	offsets := must(sarama.NewOffsetManagerFromClient(name, client))
	for topic := range destinations {
		for _, partition := range must(client.Partitions(topic)) {
			offset, _ := must(offsets.ManagePartition(topic, partition)).NextOffset()
			source := must(consumer.ConsumePartition(topic, partition, offset))
			go func() {
				for message := range source.Messages() {
					messages <- message
				}
				log.Panicf("the consumer of %s-%d has stopped", topic, partition)
			}()
		}
	}
	return messages
}

// send begins a transaction with the copies and the offsets of these messages.
func send(producer sarama.SyncProducer, batch ...*sarama.ConsumerMessage) {
	check(producer.BeginTxn())
	for _, message := range batch {
		_, _, err := producer.SendMessage(&sarama.ProducerMessage{
			Topic: destinations[message.Topic], Partition: message.Partition, Value: sarama.ByteEncoder(message.Value),
		})
		check(err)
		check(producer.AddMessageToTxn(message, name, nil))
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}
