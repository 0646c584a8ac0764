import java.util.Timer;
import java.util.TimerTask;

/** Waits for another thread without a system call, for so long that the loop gets compiled. */
public class Spin {
  static volatile boolean flag;

  public static void main(String[] words) {
    TimerTask set = new TimerTask() {
      public void run() {
        flag = true;
      }
    };
    new Timer(true).schedule(set, 2_000);
    long rounds = 0;
    if (words[0].equals("count")) {
      while (!flag) rounds++;
    } else {
      while (!flag) Thread.onSpinWait();
    }
    System.out.println("done after " + rounds);
  }
}
