export function fence() {}
export function transaction() {}
