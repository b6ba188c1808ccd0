package weir.host;

/** Exits once a read may open a stream, although the only other stream never finishes closing. */
final class HungClose {
    public static void main(String[] arguments) throws InterruptedException {
        OpenStreams<Object> streams = new OpenStreams<>();
        streams.readBegins();
        streams.awaitOpening();
        OpenStreams.Idle<Object> idle = streams.keep(null, 0);
        streams.readEnds();
        streams.awaitRead(idle);
        streams.readBegins();
        streams.awaitOpening();
    }
}
