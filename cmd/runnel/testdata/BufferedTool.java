import java.io.*;

// Runs a class with a buffered standard output. Kafka's console consumer would make a dozen system calls for each record.
public class BufferedTool {
    public static void main(String[] args) throws Exception {
        var buffer = new BufferedOutputStream(new FileOutputStream(FileDescriptor.out), 1 << 16);
        System.setOut(new PrintStream(buffer) {
            @Override public void flush() {}
        });
        Object rest = java.util.Arrays.copyOfRange(args, 1, args.length);
        Class.forName(args[0]).getMethod("main", String[].class).invoke(null, rest);
        buffer.flush();
    }
}
