<dependency>
  <groupId>io.github.fencelock</groupId>
  <artifactId>fencelock-spring-boot</artifactId>
  <version>0.1.0</version>
</dependency>
