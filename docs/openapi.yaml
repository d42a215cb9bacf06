components:
  schemas:
    Alive:
      additionalProperties: false
      type: object
    BreakOutputBody:
      additionalProperties: false
      properties:
        fenced:
          description: What refuses the claim's owner from now on.
          items:
            type: string
          type:
            - array
            - "null"
        lock:
          type: string
        not_fenced:
          description: What refuses it from the next holder's first operation on.
          items:
            type: string
          type:
            - array
            - "null"
        owner:
          type: string
        token:
          type: string
      required:
        - lock
        - token
        - owner
        - fenced
        - not_fenced
      type: object
    Change:
      additionalProperties: false
      properties:
        kind:
          enum:
            - waiting
            - acquired
            - released
            - withdrawn
            - lost
            - broken
          type: string
        lock:
          type: string
        owner:
          type: string
        token:
          type: string
      required:
        - kind
        - lock
        - token
        - owner
      type: object
    ClaimState:
      additionalProperties: false
      properties:
        kind:
          description: Absent if the claim belongs to a session.
          enum:
            - hold
            - reservation
          type: string
        labels:
          additionalProperties:
            type: string
          description: Chosen by the owner.
          type: object
        mode:
          enum:
            - exclusive
            - shared
          type: string
        owner:
          type: string
        reason:
          description: Why the hold or reservation was taken.
          type: string
        since:
          format: date-time
          type: string
        token:
          type: string
        ttl_left:
          description: Seconds until the claim ends, if it is not renewed. Only for a single lock.
          format: int64
          type: integer
      required:
        - token
        - owner
        - mode
      type: object
    ErrorDetail:
      additionalProperties: false
      properties:
        location:
          description: Where the error occurred, e.g. 'body.items[3].tags' or 'path.thing-id'
          type: string
        message:
          description: Error message text
          type: string
        value:
          description: The value at the given location
      type: object
    ErrorModel:
      additionalProperties: false
      properties:
        detail:
          description: A human-readable explanation specific to this occurrence of the problem.
          examples:
            - Property foo is required but is missing.
          type: string
        errors:
          description: Optional list of individual error details
          items:
            $ref: "#/components/schemas/ErrorDetail"
          type:
            - array
            - "null"
        instance:
          description: A URI reference that identifies the specific occurrence of the problem.
          examples:
            - https://example.com/error-log/abc123
          format: uri
          type: string
        status:
          description: HTTP status code
          examples:
            - 400
          format: int64
          type: integer
        title:
          description: A short, human-readable summary of the problem type. This value should not change between occurrences of the error.
          examples:
            - Bad Request
          type: string
        type:
          default: about:blank
          description: A URI reference to human-readable documentation for the error.
          examples:
            - https://example.com/errors/example
          format: uri
          type: string
      type: object
    Failed:
      additionalProperties: false
      properties:
        detail:
          type: string
      required:
        - detail
      type: object
    Hold:
      additionalProperties: false
      properties:
        lock:
          type: string
        sequencer:
          description: For the header Fencing-Token. That of a shared lock or a permit serves to renew and release it, and is refused by every fence.
          type: string
        token:
          description: Rises with every grant. It may exceed 2^53. Shared locks and permits have none, since they must not fence each other.
          type: string
        ttl:
          description: Seconds that the lock lasts unless it is renewed, from when the request was sent; from the next renewal if the request has waited.
          format: int64
          type: integer
      required:
        - lock
        - sequencer
        - ttl
      type: object
    Identity:
      additionalProperties: false
      properties:
        id:
          description: The cluster's ID, in hex. Endpoints with different IDs would each grant the same lock.
          type: string
      required:
        - id
      type: object
    ListOutputBody:
      additionalProperties: false
      properties:
        next:
          description: "Where the next page begins. Empty: this was the last."
          type: string
        records:
          items:
            $ref: "#/components/schemas/Record"
          type:
            - array
            - "null"
      required:
        - records
      type: object
    LockState:
      additionalProperties: false
      properties:
        fence:
          description: The highest token that has written behind the lock.
          type: string
        holders:
          description: "One, or several that share the lock. None: it is free."
          items:
            $ref: "#/components/schemas/ClaimState"
          type:
            - array
            - "null"
        limit:
          description: How many may hold the semaphore at once.
          format: int64
          type: integer
        name:
          type: string
        omitted:
          description: Claims at the end of the queue that are left out, beyond 1 MiB.
          format: int64
          type: integer
        revision:
          description: Of the store, when this was read.
          format: int64
          type: integer
        waiters:
          description: In the order in which they will hold.
          items:
            $ref: "#/components/schemas/ClaimState"
          type:
            - array
            - "null"
        why:
          description: Why the lock does not move, in one sentence, if there is something to say. Only for a single lock.
          type: string
      required:
        - name
        - holders
        - waiters
        - revision
      type: object
    LocksOutputBody:
      additionalProperties: false
      properties:
        locks:
          items:
            $ref: "#/components/schemas/LockState"
          type:
            - array
            - "null"
        next:
          description: "Where the next page begins. Empty: this was the last."
          type: string
      required:
        - locks
      type: object
    Record:
      additionalProperties: false
      properties:
        key:
          type: string
        value:
          contentEncoding: base64
          description: In base64.
          type: string
      required:
        - key
        - value
      type: object
info:
  description: Locks whose tokens your data can check.
  title: fencelock
  version: "1"
openapi: 3.1.0
paths:
  /v1/break/{lock}:
    post:
      operationId: break
      parameters:
        - description: The lock's name. It may have slashes.
          in: path
          name: lock
          required: true
          schema:
            description: The lock's name. It may have slashes.
            maxLength: 255
            type: string
        - description: Of the claim to break.
          explode: false
          in: query
          name: token
          required: true
          schema:
            description: Of the claim to break.
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/BreakOutputBody"
          description: OK
        "400":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Bad Request
        "401":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unauthorized
        "403":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Forbidden
        "409":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Conflict
        "422":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unprocessable Entity
        "429":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Too Many Requests
        "500":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Internal Server Error
        "503":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Service Unavailable
        "507":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Insufficient Storage
      summary: Take a lock away from its holder
  /v1/cluster:
    get:
      operationId: cluster
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Identity"
          description: OK
        "400":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Bad Request
        "401":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unauthorized
        "403":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Forbidden
        "429":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Too Many Requests
        "500":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Internal Server Error
        "503":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Service Unavailable
      summary: Identify the cluster, without a login
  /v1/events:
    get:
      operationId: events
      parameters:
        - description: The beginning of the locks' names.
          explode: false
          in: query
          name: prefix
          schema:
            description: The beginning of the locks' names.
            type: string
      responses:
        "200":
          content:
            text/event-stream:
              schema:
                description: Each oneOf object in the array represents one possible Server Sent Events (SSE) message, serialized as UTF-8 text according to the SSE specification.
                items:
                  oneOf:
                    - properties:
                        data:
                          $ref: "#/components/schemas/Alive"
                        event:
                          const: alive
                          description: The event name.
                          type: string
                        id:
                          description: The event ID.
                          type: integer
                        retry:
                          description: The retry time in milliseconds.
                          type: integer
                      required:
                        - data
                        - event
                      title: Event alive
                      type: object
                    - properties:
                        data:
                          $ref: "#/components/schemas/Change"
                        event:
                          const: change
                          description: The event name.
                          type: string
                        id:
                          description: The event ID.
                          type: integer
                        retry:
                          description: The retry time in milliseconds.
                          type: integer
                      required:
                        - data
                        - event
                      title: Event change
                      type: object
                    - properties:
                        data:
                          $ref: "#/components/schemas/Failed"
                        event:
                          const: failed
                          description: The event name.
                          type: string
                        id:
                          description: The event ID.
                          type: integer
                        retry:
                          description: The retry time in milliseconds.
                          type: integer
                      required:
                        - data
                        - event
                      title: Event failed
                      type: object
                title: Server Sent Events
                type: array
          description: OK
        default:
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Error
      summary: Watch locks change
  /v1/kv/{lock}:
    delete:
      operationId: delete
      parameters:
        - description: The lock's name. It may have slashes.
          in: path
          name: lock
          required: true
          schema:
            description: The lock's name. It may have slashes.
            maxLength: 255
            type: string
        - description: As the lock was granted with it.
          in: header
          name: Fencing-Token
          schema:
            description: As the lock was granted with it.
            type: string
        - description: 1 to 1024 bytes.
          explode: false
          in: query
          name: key
          required: true
          schema:
            description: 1 to 1024 bytes.
            type: string
        - description: As the last answer had it. The request is applied only if nobody has written since, so a late copy of it changes nothing. Without it a proxy that repeats a request may undo a later one.
          in: header
          name: Fence-Revision
          schema:
            description: As the last answer had it. The request is applied only if nobody has written since, so a late copy of it changes nothing. Without it a proxy that repeats a request may undo a later one.
            pattern: ^[0-9]{1,18}$
            type: string
      responses:
        "204":
          description: No Content
          headers:
            Fence-Revision:
              schema:
                description: Send it with the next write.
                format: int64
                type: integer
        "400":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Bad Request
        "401":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unauthorized
        "403":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Forbidden
        "404":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Not Found
        "409":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Conflict
        "412":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Precondition Failed
        "422":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unprocessable Entity
        "428":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Precondition Required
        "429":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Too Many Requests
        "500":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Internal Server Error
        "503":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Service Unavailable
        "507":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Insufficient Storage
      summary: Delete a record behind a lock
    get:
      operationId: get
      parameters:
        - description: The lock's name. It may have slashes.
          in: path
          name: lock
          required: true
          schema:
            description: The lock's name. It may have slashes.
            maxLength: 255
            type: string
        - description: As the lock was granted with it.
          in: header
          name: Fencing-Token
          schema:
            description: As the lock was granted with it.
            type: string
        - description: 1 to 1024 bytes.
          explode: false
          in: query
          name: key
          required: true
          schema:
            description: 1 to 1024 bytes.
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                contentEncoding: base64
                type: string
          description: OK
          headers:
            Content-Type:
              schema:
                type: string
            Fence-Revision:
              schema:
                description: Send it with the next write.
                format: int64
                type: integer
            X-Content-Type-Options:
              schema:
                type: string
        "400":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Bad Request
        "401":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unauthorized
        "403":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Forbidden
        "404":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Not Found
        "409":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Conflict
        "422":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unprocessable Entity
        "428":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Precondition Required
        "429":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Too Many Requests
        "500":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Internal Server Error
        "503":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Service Unavailable
      summary: Read a record behind a lock
    put:
      operationId: put
      parameters:
        - description: The lock's name. It may have slashes.
          in: path
          name: lock
          required: true
          schema:
            description: The lock's name. It may have slashes.
            maxLength: 255
            type: string
        - description: As the lock was granted with it.
          in: header
          name: Fencing-Token
          schema:
            description: As the lock was granted with it.
            type: string
        - description: 1 to 1024 bytes.
          explode: false
          in: query
          name: key
          required: true
          schema:
            description: 1 to 1024 bytes.
            type: string
        - description: As the last answer had it. The request is applied only if nobody has written since, so a late copy of it changes nothing. Without it a proxy that repeats a request may undo a later one.
          in: header
          name: Fence-Revision
          schema:
            description: As the last answer had it. The request is applied only if nobody has written since, so a late copy of it changes nothing. Without it a proxy that repeats a request may undo a later one.
            pattern: ^[0-9]{1,18}$
            type: string
      requestBody:
        content:
          application/octet-stream:
            schema:
              contentMediaType: application/octet-stream
              format: binary
              type: string
      responses:
        "204":
          description: No Content
          headers:
            Fence-Revision:
              schema:
                description: Send it with the next write.
                format: int64
                type: integer
        "400":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Bad Request
        "401":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unauthorized
        "403":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Forbidden
        "409":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Conflict
        "412":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Precondition Failed
        "413":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Request Entity Too Large
        "422":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unprocessable Entity
        "428":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Precondition Required
        "429":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Too Many Requests
        "500":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Internal Server Error
        "503":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Service Unavailable
        "507":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Insufficient Storage
      summary: Write a record behind a lock
  /v1/locks:
    get:
      operationId: locks
      parameters:
        - description: The beginning of the names.
          explode: false
          in: query
          name: prefix
          schema:
            description: The beginning of the names.
            type: string
        - description: "Cursor: the next value of the previous page."
          explode: false
          in: query
          name: after
          schema:
            description: "Cursor: the next value of the previous page."
            maxLength: 255
            type: string
        - description: A page has fewer locks if their claims take more than 1 MiB.
          explode: false
          in: query
          name: limit
          schema:
            default: 100
            description: A page has fewer locks if their claims take more than 1 MiB.
            format: int64
            maximum: 1000
            minimum: 1
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/LocksOutputBody"
          description: OK
        "400":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Bad Request
        "401":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unauthorized
        "403":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Forbidden
        "422":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unprocessable Entity
        "429":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Too Many Requests
        "500":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Internal Server Error
        "503":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Service Unavailable
      summary: List locks
  /v1/locks/{lock}:
    delete:
      operationId: release
      parameters:
        - description: The lock's name. It may have slashes.
          in: path
          name: lock
          required: true
          schema:
            description: The lock's name. It may have slashes.
            maxLength: 255
            type: string
        - description: As the lock was granted with it.
          in: header
          name: Fencing-Token
          schema:
            description: As the lock was granted with it.
            type: string
        - description: A random text of the caller's. A request that repeats it, at any member, goes on with the same claim and keeps its place in the queue.
          explode: false
          in: query
          name: id
          schema:
            description: A random text of the caller's. A request that repeats it, at any member, goes on with the same claim and keeps its place in the queue.
            maxLength: 255
            type: string
        - description: Share the lock with others that do so, but with no exclusive holder.
          explode: false
          in: query
          name: shared
          schema:
            description: Share the lock with others that do so, but with no exclusive holder.
            type: boolean
        - description: Take one of so many permits of a semaphore, and not a lock. All its users give the same limit.
          explode: false
          in: query
          name: limit
          schema:
            description: Take one of so many permits of a semaphore, and not a lock. All its users give the same limit.
            format: int64
            maximum: 10000
            minimum: 0
            type: integer
      responses:
        "204":
          description: No Content
        "400":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Bad Request
        "401":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unauthorized
        "403":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Forbidden
        "409":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Conflict
        "422":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unprocessable Entity
        "428":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Precondition Required
        "429":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Too Many Requests
        "500":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Internal Server Error
        "503":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Service Unavailable
      summary: Release a lock, or stop waiting for it
    get:
      operationId: inspect
      parameters:
        - description: The lock's name. It may have slashes.
          in: path
          name: lock
          required: true
          schema:
            description: The lock's name. It may have slashes.
            maxLength: 255
            type: string
        - description: Show the semaphore of that name, and not the lock.
          explode: false
          in: query
          name: semaphore
          schema:
            description: Show the semaphore of that name, and not the lock.
            type: boolean
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/LockState"
          description: OK
        "400":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Bad Request
        "401":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unauthorized
        "403":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Forbidden
        "422":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unprocessable Entity
        "429":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Too Many Requests
        "500":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Internal Server Error
        "503":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Service Unavailable
      summary: See who holds a lock, who waits, and why it is stuck
    post:
      description: Only 200 means that you hold it. 423 says who does. Without an id a request that is refused leaves nothing; with one its claim waits on, for ttl seconds after the last request.
      operationId: acquire
      parameters:
        - description: The lock's name. It may have slashes.
          in: path
          name: lock
          required: true
          schema:
            description: The lock's name. It may have slashes.
            maxLength: 255
            type: string
        - description: A random text of the caller's. A request that repeats it, at any member, goes on with the same claim and keeps its place in the queue.
          explode: false
          in: query
          name: id
          schema:
            description: A random text of the caller's. A request that repeats it, at any member, goes on with the same claim and keeps its place in the queue.
            maxLength: 255
            type: string
        - description: Share the lock with others that do so, but with no exclusive holder.
          explode: false
          in: query
          name: shared
          schema:
            description: Share the lock with others that do so, but with no exclusive holder.
            type: boolean
        - description: Take one of so many permits of a semaphore, and not a lock. All its users give the same limit.
          explode: false
          in: query
          name: limit
          schema:
            description: Take one of so many permits of a semaphore, and not a lock. All its users give the same limit.
            format: int64
            maximum: 10000
            minimum: 0
            type: integer
        - description: Seconds that the lock lasts unless it is renewed.
          explode: false
          in: query
          name: ttl
          schema:
            default: 15
            description: Seconds that the lock lasts unless it is renewed.
            format: int64
            maximum: 60
            minimum: 1
            type: integer
        - description: Seconds to wait for the lock.
          explode: false
          in: query
          name: wait
          schema:
            default: 0
            description: Seconds to wait for the lock.
            format: int64
            maximum: 60
            minimum: 0
            type: integer
        - description: Who this is, for people who look at the lock.
          explode: false
          in: query
          name: owner
          schema:
            description: Who this is, for people who look at the lock.
            maxLength: 255
            type: string
        - description: What for.
          explode: false
          in: query
          name: reason
          schema:
            description: What for.
            maxLength: 255
            type: string
        - description: "More to be shown with the claim: key=value, with commas between."
          explode: false
          in: query
          name: labels
          schema:
            description: "More to be shown with the claim: key=value, with commas between."
            items:
              type: string
            maxItems: 20
            type:
              - array
              - "null"
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Hold"
          description: OK
          headers:
            Fencing-Token:
              schema:
                type: string
        "400":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Bad Request
        "401":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unauthorized
        "403":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Forbidden
        "409":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Conflict
        "422":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unprocessable Entity
        "423":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Locked
        "429":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Too Many Requests
        "500":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Internal Server Error
        "503":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Service Unavailable
        "507":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Insufficient Storage
      summary: Take a lock, or a semaphore's permit
    put:
      operationId: renew
      parameters:
        - description: The lock's name. It may have slashes.
          in: path
          name: lock
          required: true
          schema:
            description: The lock's name. It may have slashes.
            maxLength: 255
            type: string
        - description: As the lock was granted with it.
          in: header
          name: Fencing-Token
          schema:
            description: As the lock was granted with it.
            type: string
        - description: "Seconds that the lock lasts from now on, up to 7 days. 0: as before."
          explode: false
          in: query
          name: ttl
          schema:
            description: "Seconds that the lock lasts from now on, up to 7 days. 0: as before."
            format: int64
            maximum: 604800
            minimum: 0
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/Hold"
          description: OK
          headers:
            Fencing-Token:
              schema:
                type: string
        "400":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Bad Request
        "401":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unauthorized
        "403":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Forbidden
        "409":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Conflict
        "422":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unprocessable Entity
        "428":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Precondition Required
        "429":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Too Many Requests
        "500":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Internal Server Error
        "503":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Service Unavailable
        "507":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Insufficient Storage
      summary: Renew a lock that you hold
  /v1/records/{lock}:
    get:
      operationId: list
      parameters:
        - description: The lock's name. It may have slashes.
          in: path
          name: lock
          required: true
          schema:
            description: The lock's name. It may have slashes.
            maxLength: 255
            type: string
        - description: As the lock was granted with it.
          in: header
          name: Fencing-Token
          schema:
            description: As the lock was granted with it.
            type: string
        - description: The beginning of the keys.
          explode: false
          in: query
          name: prefix
          schema:
            description: The beginning of the keys.
            type: string
        - description: "Cursor: the next value of the previous page."
          explode: false
          in: query
          name: after
          schema:
            description: "Cursor: the next value of the previous page."
            maxLength: 2048
            pattern: ^([0-9a-f]{2})*$
            type: string
        - description: "Records in a page of about 4 MiB at most. 0: all, or a 413."
          explode: false
          in: query
          name: limit
          schema:
            description: "Records in a page of about 4 MiB at most. 0: all, or a 413."
            format: int64
            maximum: 10000
            minimum: 0
            type: integer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: "#/components/schemas/ListOutputBody"
          description: OK
          headers:
            Fence-Revision:
              schema:
                description: Send it with the next write.
                format: int64
                type: integer
        "400":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Bad Request
        "401":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unauthorized
        "403":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Forbidden
        "409":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Conflict
        "413":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Request Entity Too Large
        "422":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Unprocessable Entity
        "428":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Precondition Required
        "429":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Too Many Requests
        "500":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Internal Server Error
        "503":
          content:
            application/problem+json:
              schema:
                $ref: "#/components/schemas/ErrorModel"
          description: Service Unavailable
      summary: Read several records behind a lock, at one revision
